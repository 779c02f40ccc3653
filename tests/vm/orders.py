"""Sends order timeouts and their cancels until it is killed, or audits their ledger.

Arguments: send|audit, the proxy's host, its name server port, and the topic.
The ledger and the token file are in the working directory.
"""

import collections
import itertools
import json
import random
import re
import socket
import struct
import sys
import time
import urllib.request
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

ACTION, HOST, PORT, TOPIC = sys.argv[1:]
LEDGER = Path(f"{TOPIC}.ledger")
SEND, PULL, HEARTBEAT, ROUTE = 310, 11, 34, 105
NO_MORE_MESSAGES = 19
HOUR_MS = 3_600_000
THREADS = 8


class Connection:
    def __init__(self, host, port):
        self.socket = socket.create_connection((host, int(port)), 60)
        self.file = self.socket.makefile("rb")

    def call(self, code, body=b"", **fields):
        fields = {name: str(value) for name, value in fields.items()}
        header = json.dumps(
            {
                "code": code,
                "extFields": fields,
                "flag": 0,
                "language": "JAVA",
                "opaque": 1,
                "version": 407,
            }
        ).encode()
        self.socket.sendall(
            struct.pack(">II", 4 + len(header) + len(body), len(header)) + header + body
        )
        length, header_length = struct.unpack(">II", self.file.read(8))
        frame = self.file.read(length - 4)
        return json.loads(frame[:header_length]), frame[header_length:]

    def send(self, name, **properties):
        properties |= {"SCHEDULE_NAME": name, "UNIQ_KEY": uuid.uuid4().hex.upper()}
        text = "".join(f"{key}\1{value}\2" for key, value in properties.items())
        body, now_ms = name.encode().ljust(1024), time.time_ns() // 1_000_000
        response, _ = self.call(
            SEND, body, a="orders", b=TOPIC, c="TBW102", d=1, e=0, f=0, g=now_ms, h=0, i=text
        )
        return response["code"] == 0


def read_ledger():
    names = collections.defaultdict(set)
    for event, name in map(str.split, LEDGER.read_text().splitlines()):
        names[event].add(name)
    return names


def send_orders(unpaid):
    """Most orders are cancelled, some after a restart. A tenth are due at once."""
    with LEDGER.open("a", buffering=1) as ledger:
        _, route = Connection(HOST, PORT).call(ROUTE, topic="TBW102")
        proxy = Connection(HOST, re.search(rb'\b0"?:"[\d.]+:(\d+)', route)[1])
        for count in itertools.count():
            if count % 10 == 0:
                # As stock clients do, because a broker closes an idle connection.
                proxy.call(HEARTBEAT, b'{"clientID":"orders"}')
            name = f"order-{uuid.uuid4().hex}"
            delay_ms = random.choices([1_000, 3 * HOUR_MS, 72 * HOUR_MS], [1, 8, 1])[0]
            if proxy.send(name, TIMER_DELAY_MS=delay_ms):
                ledger.write(f"held {name}\n")
                if delay_ms > HOUR_MS:
                    unpaid.append(name)
                    ledger.write(f"unpaid {name}\n")
            if unpaid and random.random() < 0.8 and not Path("pause-cancels").exists():
                name = unpaid.pop(random.randrange(len(unpaid)))
                ledger.write(f"cancelling {name}\n")
                if proxy.send(name, SCHEDULE_MODE="cancel"):
                    ledger.write(f"cancelled {name}\n")


def send():
    names = read_ledger()
    # Only some, because a cancel would hide that the last cut has lost its message.
    unpaid = [name for name in names["unpaid"] - names["cancelling"] if name.endswith("0")]
    with ThreadPoolExecutor(THREADS) as threads:
        list(threads.map(send_orders, [unpaid[first::THREADS] for first in range(THREADS)]))


def pending():
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    opener.addheaders = [("Authorization", f"Bearer {Path('tokens').read_text().split()[2]}")]
    after = ""
    while True:
        page = json.load(
            opener.open(f"http://{HOST}:{int(PORT) + 1}/api/v1/timers?limit=1000{after}")
        )
        yield from (message["name"] for message in page["messages"])
        if not page.get("next"):
            return
        after = f"&after={page['next']}"


def delivered():
    broker, offset = Connection("10.0.0.1", 10911), 0
    fields = {
        "consumerGroup": "audit",
        "topic": TOPIC,
        "queueId": 0,
        "maxMsgNums": 32,
        "sysFlag": 4,
        "subscription": "*",
    }
    while True:
        response, body = broker.call(
            PULL, queueOffset=offset, commitOffset=0, suspendTimeoutMillis=0, subVersion=0, **fields
        )
        if response["code"] == NO_MORE_MESSAGES:
            return
        assert response["code"] == 0, response
        yield from re.findall(r"order-[0-9a-f]{32}", body.decode("latin-1"))
        offset = response["extFields"]["nextBeginOffset"]


def audit():
    names = read_ledger()
    # In this order, a message that is delivered meanwhile is in one of them.
    found = set(pending()) | set(delivered())
    lost, undone = names["held"] - names["cancelling"] - found, names["cancelled"] & found
    print(
        f"{TOPIC}: {len(names['held'])} held, {len(names['cancelled'])} cancelled, "
        f"{len(lost)} lost, {len(undone)} cancels undone"
    )
    sys.exit(bool(lost or undone or not names["cancelled"]))


{"send": send, "audit": audit}[ACTION]()
