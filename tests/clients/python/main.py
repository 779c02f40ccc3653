"""The driver for Python over the C++ client; see tests/clients/README.md."""

import os
import sys
import threading
import time

from rocketmq.client import Message, Producer, PushConsumer, RecvMessage
from rocketmq.exceptions import RocketMQException

ABSOLUTE = ("__STARTDELIVERTIME", "TIMER_DELIVER_MS")
CONSUME_SUCCESS, RECONSUME_LATER = 0, 1


def now_ms() -> int:
    return time.time_ns() // 1_000_000


def report(line: str) -> None:
    # One write per line, because the consumer reports from other threads.
    os.write(sys.stdout.fileno(), f"{line}\n".encode())


def new_message(topic: str, body: str) -> Message:
    message = Message(topic)
    message.set_body(body)
    return message


def send(producer: Producer, topic: str, case: str, start_ms: int) -> None:
    mode, name, number, *user_properties = case.split(":")
    value = int(number) + (start_ms if name in ABSOLUTE else 0)
    message = new_message(topic, case)
    if name == "DELAY":
        message.set_delay_time_level(value)
    elif name != "none":
        message.set_property(name, str(value))
    for pair in user_properties:
        message.set_property(*pair.split("="))
    if mode in ("send", "fail"):
        producer.send_sync(message)
    elif mode == "batch":
        producer.send_batch([message, new_message(topic, f"beside {case}")])
    else:
        raise ValueError(mode)


def receive(_consumer: int, handle: int) -> int:
    body = str(RecvMessage(handle))
    report(f"received {body}")
    return RECONSUME_LATER if body.startswith("fail:") else CONSUME_SUCCESS


def main(namesrv: str, topic: str, *cases: str) -> None:
    consumer = PushConsumer(f"consumers-{topic}")
    consumer.set_namesrv_addr(namesrv)
    consumer.subscribe(topic, print)
    # The public callback can fail only with an exception, which leaves its result undefined.
    consumer._register_callback(receive)
    consumer.start()
    producer = Producer(f"producers-{topic}")
    producer.set_namesrv_addr(namesrv)
    producer.start()
    for case in cases:
        start_ms = now_ms()
        try:
            send(producer, topic, case, start_ms)
        except (RocketMQException, ValueError) as error:
            report(f"failed {case} {error!r}")
        else:
            report(f"sent {case} {start_ms} {now_ms()}")
    threading.Event().wait()


if __name__ == "__main__":
    main(*sys.argv[1:])
