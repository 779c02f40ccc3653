"""Sends and consumes at the default settings. Prints the lines of operations/Application.java."""

import itertools
import sys
import threading
import time

from rocketmq.client import Producer, PushConsumer, RecvMessage, SendStatus
from rocketmq.exceptions import RocketMQException

from main import new_message, now_ms, report


def on_message(message: RecvMessage) -> None:
    report(f"consumed {message} {message.store_timestamp} {now_ms()}")


def repeat_send(producer: Producer, topic: str, kind: str) -> None:
    for number in itertools.count():
        key = f"python-{kind}-{number}"
        message = new_message(topic, key)
        message.set_keys(key)
        if kind == "delayed":
            message.set_property("TIMER_DELAY_MS", "2000")
        start_ms = now_ms()
        try:
            is_confirmed = producer.send_sync(message).status == SendStatus.OK
        except RocketMQException as error:
            report(f"error {key} {error!r}")
            is_confirmed = False
        report(f"request {kind} {key} {start_ms} {now_ms()} {str(is_confirmed).lower()}")
        time.sleep(max(0, start_ms + 200 - now_ms()) / 1000)


def main(namesrv: str, topic: str) -> None:
    consumer = PushConsumer("consumers-python")
    consumer.set_namesrv_addr(namesrv)
    consumer.subscribe(topic, on_message)
    consumer.start()
    producer = Producer("shop")
    producer.set_namesrv_addr(namesrv)
    producer.start()
    threading.Thread(target=repeat_send, args=(producer, topic, "plain")).start()
    repeat_send(producer, topic, "delayed")


if __name__ == "__main__":
    main(*sys.argv[1:])
