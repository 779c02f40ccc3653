# Formats the reports of parts.sh as docs/reference/benchmarks.md. Called by compare.sh.

include "figures";

def line: "| \(join(" | ")) |";
# A table of the input rows. `row` gives a row's cells, without the steal time.
def table($headings; row):
    ($headings + ["Steal time"] | line, "|" + (map("---|") | add)),
    (.[] | [row, ([.steal_percent, .failed.steal_percent // empty | "\(short)%"] | join("; "))] | line),
    "";

def is_stock: .subject == "stock";
def seconds: .arguments | capture("--duration (?<it>[0-9]+)s").it;
def requests:
    if .arguments | contains("--load unnamed") then "no cancels"
    elif is_stock or (.arguments | contains("--mix keys")) then "by unique key"
    else "by name" end;
# The p50, p99, p99.9 and maximum of one kind of request.
def times($name): [cell($name + ("_p50", "_p99", "_p999", "_most") + "_ms")] | join(" / ");
def lateness: cells(["late_p99_ms", "direct_late_p99_ms"]);
# The proxies' and the brokers' CPU time per order.
def cpu:
    if is_stock then null, figure("cpu_us_per_order") else figure("cpu_us_per_order"), .brokers_cpu_us / figure("messages") end
    | if . then "\(short) µs" else short end;

def setups:
    "| Setup | What runs |", "|---|---|",
    "| stock 5.5.0 | One broker with its RocksDB timer store, and no proxy. It has the default flush mode, so it responds before it syncs. |",
    "| **one proxy (default)** | One proxy with its default settings, in front of a stock 4.9.7. It responds once a message is synced and in the journal. |",
    "| one proxy, no journal | The same, with `--journal=false`. |",
    "| pair, 5 ms per sync | Two proxies that stand by for each other and share the load, in front of a stock 4.9.7 `SYNC_MASTER` and its slave. Their disks are modelled cloud SSDs. |",
    "";

def steady:
    "## Steady order timeouts", "",
    "Orders arrive at a fixed rate for \(.[0] | seconds) s, after a warm-up. The rows that cancel by unique key get the same requests.",
    "Sends and cancels show p50 / p99 / p99.9 / maximum.", "",
    table(["Setup", "Orders per second", "Cancels", "Send latency", "Cancel latency", "Refused", "p99 lateness; of a direct send", "CPU per order: proxies", "CPU per order: brokers"];
        .setup, (rate | short), requests, times("hold"), times("cancel"), (refused | short), lateness, cpu),
    "- Nine orders in ten are to be cancelled, within two thirds of a run's length. The others are delivered in that time.",
    "- Cancels that would fall after the end of a run are not sent, so \(.[0] | 100 * figure("cancels") / figure("messages") | round)% of the orders were cancelled.",
    "- Of the cancelled orders, 20% are due in 4 minutes and 70% in 30 minutes. The rest are due within two days, or within a year if they have names.",
    "- For every four orders there is one more delayed send, and for every ten a direct send. The CPU time per order includes them.",
    "- A direct send has no delay and bypasses the proxy. Its lateness is that of the machine and the broker.",
    "- An order costs the sum of both CPU columns. Behind a proxy, the brokers' time includes the journal, and the load generator's reading of the delivered messages.",
    (.[] | select(is_stock)
        | "- Stock 5.5.0 delivered \(cell("early")) messages before their due time, and \(cell("missing")) were still missing 2 s after the run. A run fails if a proxy has one of either."),
    "";

# The best run of one search, with the next higher one as `failed`. If none is sustained, the lowest run.
def search_result:
    (map(select(is_sustained)) | max_by(rate)) as $best
    | if $best then $best + {failed: (map(select(rate > ($best | rate))) | min_by(rate))} else min_by(rate) end;

def sustained:
    "## Sustained rates", "",
    "A rate of these orders is sustained if, for \(.[0] | seconds) s, none is refused or missing, and sends and cancels have a p99 under 100 ms.",
    "A search has at most four runs. The limit is between the two rates, or was not reached if no rate failed.",
    "The proxies are first sent a million messages that stay pending, and the stock broker none.", "",
    table(["Setup", "Cancels", "Orders per second", "Lowest failed rate", "p99 send; cancel", "p99 lateness; of a direct send", "CPU per order: proxies", "CPU per order: brokers"];
        .setup, requests,
        if is_sustained then (rate | short), (.failed | if . then rate else . end | short) else "none", (rate | short) end,
        cells(["hold_p99_ms", "cancel_p99_ms"]), lateness, cpu),
    "A second steal time is that of the failed run.",
    "The CPU time per order depends on the rate, so compare the setups by the [steady orders](#steady-order-timeouts).", "";

def overload:
    "## Overload", "",
    "One topic is offered three rates, for \(.[0] | seconds) s each. Another topic gets 200 orders a second meanwhile.", "",
    table(["Setup", "Cancels", "Orders sent per second", "Confirmed per second: orders; with cancels", "Rejected; unconfirmed", "Slowest rejection", "Other topic: failed; p99", "p99 of a relayed send; of a direct one", "p99 lateness", "p99 afterwards"];
        .setup, requests, cell("sent_per_s"), cells(["confirmed_per_s", "confirmed_requests_per_s"]), cells(["refused", "unconfirmed"]),
        cell("rejected_most_ms"), cells(["other_topic_failed", "other_topic_p99_ms"]), cells(["relayed_p99_ms", "direct_p99_ms"]),
        cell("late_p99_ms"), cell("recovered_p99_ms")),
    "- The second and third rate are two and four times the first. Less is sent if the connections are not read, or if the generator is too slow.",
    "- A rejected request got code 2. An unconfirmed one got neither that nor code 0 within 3 s, and may have been stored.",
    "- Relayed sends have no delay, and use the flood's connections. A negative lateness is an early delivery.",
    "- \"Afterwards\" starts 2 s after the flood, at half of the first rate.",
    "- The steal time covers all three rates.", "";

def backlog:
    "## A large backlog", "",
    "The messages have one key each, and nearly all are due on the next day and have no name.",
    "Memory and disk space are read shortly after the last send. The proxy is then killed, and started with its files evicted from the page cache.", "",
    table(["Setup", "Pending messages", "Memory without the page cache, MiB", "Disk space, MiB", "Start until ready, s"];
        .setup, (.pending, .memory_kib / 1024, .disk_kib / 1024 | short), (.start_ms / 1000 | places(2) | tostring));

def burst:
    "## A burst", "",
    "All messages are due at once, and were accepted seconds before.", "",
    table(["Setup", "Messages", "Until the broker has stored the last, s", "Deliveries per second"];
        .setup, (.case | split(" ")[0]), cell("last_after_s"), cell("drained_per_s"));

def relay:
    "## Sends without a delay", "",
    "The default setup relays them. \"4 x 16\" is four connections with 16 sends in flight on each.",
    "The two paths take turns of at most 250 ms, and the figures are the medians of those turns.", "",
    table(["In flight", "Path", "Median latency, µs", "Added by the proxy, µs", "Sends per second"];
        (.case | split(" in flight")[0]), if .subject == "direct" then "direct" else "through the proxy" end,
        cell("answer_p50_us"), cell("added_p50_us"), cell("sends_per_s"));

def takeover:
    "## Takeover", "",
    "A proxy is killed, and its standby takes over. They have local disks, and a stock 4.9.7 `SYNC_MASTER` with its slave.",
    "Times are in seconds from the `kill -9`, and include the wait for the lease to expire. The handback counts from the owner's restart.", "",
    table(["Pending messages", "First delivery", "First cancel", "Role `owner`", "Handback", "Peak memory of the standby, MiB"];
        (.case | split(" ")[2]), cell("first_delivery_s", "first_cancel_s", "loaded_s", "handback_s"),
        ([figure("memory_before_mib", "memory_during_mib")] | max | short));

def method:
    def all_of(value): map(value) | unique | join(" and ");
    "## Method", "",
    "`benches/compare.sh` writes this page. To measure your own machine, run `rocketmq-timer-proxy bench`.", "",
    "- Machine: \(all_of(.machine // empty | "\(.cpu), \(.cores) cores, \(.memory_mib / 1024 | round) GiB, Linux \(.kernel)")). Brokers, proxies and load generator share it, over loopback.",
    "- The proxy is a \(all_of(.build.linkage)) binary of version \(all_of(.version // empty))."
        + (map(.build.hash) | unique | if length > 1 then " The rows come from \(length) builds of it." else "" end),
    "- Brokers have a heap of 2 GiB and commit log files of 64 MiB. Stock 5.5.0 has `timerRocksDBEnable=true` and `timerStopEnqueue=true`.",
    "- `benches/slow_disk.c` models the pair's disks: 5 ms per sync, 3,000 IOPS and 100 MB/s. It does not delay reads, or the brokers.",
    "- At a fixed rate, a latency counts from the time for which the request was scheduled.",
    "- Lateness is the time from the due time to the broker's store time, which is in whole milliseconds.",
    "- Steal time is the share of the CPU time that a host withholds from a virtual machine. It raises latencies and lowers rates.",
    (map(.notes[]?) | unique[] | "- Note: \(.)");

def rows($prefix; $scenario): map(select(.part | startswith($prefix)) | .parts[$scenario][]?);
# The rows of each part, in the order of the parts.
def searches: . as $reports
    | reduce (.[].part | select(startswith("sustained"))) as $part ([]; . - [$part] + [$part])
    | map(. as $part | $reports | rows($part; "orders"));

"# Benchmarks", "",
"An *order* is a delayed message that is usually cancelled before it is due. Bodies have 512 bytes.",
"Each row is one run, and times are in milliseconds, unless stated.", "",
setups,
(rows("steady"; "orders") | steady),
(searches | map(search_result) | sustained),
(rows("overload"; "overload") | overload),
(rows("backlog"; "backlog") | backlog),
(rows("burst"; "storm") | map(select(.subject == "proxy alone")) | burst),
(rows("burst"; "relay") | map(select(.case | endswith("to targets"))) | relay),
(rows("journal"; "journal") | map(select(.case | contains(" takeover"))) | takeover),
method
