# Formats the reports of overload.sh as docs/reference/capacity-benchmarks.md. Called by compare.sh.

include "format";

def cpu_ms: .cpu_us_per_order.median | if . then . / 1000 | places(2) else . end | short;
def steal: .steal_percent.median | if . then "\(round)%" else short end;

def mixes:
    "| Setup | Load | Holds | Cancels | p99 lateness; of a direct send | CPU per order, ms | Steal time |", "|---|---|---|---|---|---|---|",
    (.[] | "| \(.setup) | \(.case | sub(" orders a second"; "/s")) | " + (.figures
        | "\(times("hold")) | \(times("cancel")) | \(lateness) | \(cpu_ms) | \(steal) |")),
    "";

def floods:
    def ms($name): .[$name + "_ms"].median | if . then round else . end | short;
    def ratio($name): .[$name].median | if . then places(2) else . end | short;
    "| Setup | Requests | Orders sent per second | Cores of the generator | Share of the capacity | Unconfirmed | Slowest rejection | Other topic: failed; p99 | p99 of a relayed send; of a direct one | p99 lateness; of a direct send | p99 after the flood |",
    "|---|---|---|---|---|---|---|---|---|---|---|",
    (.[] | select(.case | endswith("times the capacity"))
        | "| \(.setup) | \(.load) | " + (.figures
            | "\(.times_capacity_sent.median | if . then places(1) else . end | short) x \(.capacity_per_s.median | short) | \(ratio("generator_cores")) | \(ratio("share_of_capacity"))"
              + " | \(.unconfirmed | short) | \(ms("rejected_most")) | \(.other_topic_failed | short); \(ms("other_topic_p99"))"
              + " | \(ms("relayed_p99")); \(ms("direct_p99")) | \(ms("late_p99")); \(ms("direct_late_p99")) | \(ms("recovered_p99")) |")),
    "";

"# Capacity benchmarks", "",
"Each row is one run. Times are in milliseconds.",
"A setup has one proxy and a stub broker, unless it names a stock broker.", "",
"## Sustained rates", "",
"At these rates, the [order mix](benchmarks.md#steady-order-timeouts) had no rejection, and a p99 under 100 ms.",
"A hard disk is allowed 150 ms. Rates are tried in steps of a quarter. A proxy has at least a million messages pending.",
"Holds and cancels show p50 / p99 / p99.9 / maximum.",
"Steal time is CPU time that a host withholds from a virtual machine. It raises the p99, and so can lower the rate.", "",
(map(.parts.orders[]?) | mixes),
"## Ten million pending", "",
"The run crosses midnight UTC, when the proxy splits a day's file.",
"One order in twenty is slow. It is cancelled after seven eighths of its timeout, or delivered after 4 minutes.", "",
(map(.parts.midnight[]? | .setup = "local disk") | mixes),
"## Overload", "",
"One topic is offered two and four times the capacity, and another topic gets 200 orders a second.", "",
(map(.parts.overload[]?) | floods),
"- Here the capacity is the most that is confirmed, at any latency: in a run at the best rate of a search, or in a flood. Each lasts 12 s.",
"- Less than the planned multiple is sent if a flood raises the capacity, if its connections are not read, or if the generator is too slow.",
"- A single proxy or broker has half of the cores, and the load generator has the others. A pair shares all cores with its brokers.",
"- `named` is orders with cancels by name, and `http` has cancels over HTTP. `unnamed` and `batches` have no cancels.",
"- `topics` is like `unnamed`, over 1,000 topics and with mixed sizes. The other topic then gets 5 orders a second, which is less than its share.",
"- The share counts confirmed holds and cancels.",
"- A rejection takes CPU time too, so a flood of cheap requests lowers the share most.",
"- `http` uses up to 512 connections, which is more than a pair's admin port [accepts](../guide/capacity.md#file-descriptors). A cancel that gets none in 200 ms is not sent.",
"- An unconfirmed request got neither code 0 within 3 s nor code 2. It may have been stored.",
"- Relayed sends use the flood's connections. The last column starts 2 s after the flood, at half the capacity.", "",
"## Method", "",
"`benches/compare.sh --only overload` writes this page. The disks and brokers are those of the [other benchmarks](benchmarks.md).",
(.[0] | "The proxy is a \($linkage) binary of version \(.version).",
    "The machine is \(machine). Brokers, proxies and load generator share it, over loopback.")
