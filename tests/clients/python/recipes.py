"""The guide's recipes for Python; see tests/clients/README.md."""

import os
import random
import sys
import threading
import time

from rocketmq.client import Message, Producer, SendStatus
from rocketmq.exceptions import RocketMQException


# BEGIN docs/guide/named-messages.md
def order_placed(order_id: str, placed_at_ms: int) -> None:
    properties = {
        "__STARTDELIVERTIME": str(placed_at_ms + 30 * 60_000),
        "SCHEDULE_NAME": f"payment-timeout:{order_id}",
    }
    send(f"close {order_id}", properties)


def order_paid(order_id: str) -> str:
    name = f"payment-timeout:{order_id}"
    return send("cancel", {"SCHEDULE_NAME": name, "SCHEDULE_MODE": "cancel"})


def send(body: str, properties: dict[str, str]) -> str:
    """Returns the outcome of a cancel. Retries for 60 s, which outlasts a takeover."""
    deadline = time.time() + 60
    if properties.get("SCHEDULE_MODE") not in ("cancel", "repeat"):
        if "__STARTDELIVERTIME" not in properties:
            raise ValueError("set __STARTDELIVERTIME")
        # Any failed attempt may be held. Once it is due, every further one would arrive too.
        deadline = min(deadline, int(properties["__STARTDELIVERTIME"]) / 1000 - 5)
    backoff = 1
    while True:
        message = Message(topic)
        message.set_body(body)
        for name, value in properties.items():
            message.set_property(name, value)
        try:
            # One attempt, to a random queue. send_sync would make up to five.
            result = producer.send_orderly(message, random.getrandbits(31), retry_times=0)
            if result.status == SendStatus.OK:
                return {-101: "CANCELLED", -102: "DELIVERED"}.get(result.offset, "UNKNOWN")
            raise RocketMQException(f"unconfirmed: {result.status.name}")
        except RocketMQException:
            left = deadline - time.time()
            if left <= 0:
                raise
        time.sleep(min(left, backoff * random.uniform(0.5, 1)))
        backoff = min(2 * backoff, 4)


# END docs/guide/named-messages.md


def start_polling(feed_id: str) -> None:
    rule = {"SCHEDULE_REPEAT": "*/2 * * * * ?", "SCHEDULE_ZONE": "Asia/Shanghai"}
    send(f"poll {feed_id}", {"SCHEDULE_NAME": f"poll:{feed_id}", "SCHEDULE_MODE": "repeat", **rule})


def stop_polling(feed_id: str) -> None:
    send("cancel", {"SCHEDULE_NAME": f"poll:{feed_id}", "SCHEDULE_MODE": "cancel"})


METHODS = {
    "orderPlaced": order_placed,
    "orderPaid": order_paid,
    "startPolling": start_polling,
    "stopPolling": stop_polling,
    "sendWithoutDueTime": lambda body: send(body, {}),
}


def call(method: str, subject: str, *times_ms: str) -> None:
    try:
        value = METHODS[method](subject, *map(int, times_ms))
        reply = "returned" if value is None else f"returned {value}"
    except Exception as error:  # noqa: BLE001 - the test waits for a reply
        reply = f"threw {error!r}"
    # One write per line, because calls run concurrently.
    os.write(sys.stdout.fileno(), f"{reply}\n".encode())


if __name__ == "__main__":
    namesrv, topic = sys.argv[1:]
    producer = Producer(f"producers-{topic}")
    producer.set_namesrv_addr(namesrv)
    producer.start()
    print("ready", flush=True)
    for line in sys.stdin:
        threading.Thread(target=call, args=line.split()).start()
    # Calls in progress would keep the process alive.
    os._exit(0)
