# Formats several `bench --json` reports of one machine as docs/reference/benchmarks.md. Called by compare.sh.

include "format";

def distinct: reduce .[] as $item ([]; if index([$item]) then . else . + [$item] end);

# One figure of a scenario, with a row per case and a column per subject.
def table($heading; $figure):
    (map(.subject) | distinct) as $subjects | . as $rows
    | "| \($heading) | \($subjects | join(" | ")) |",
      "|---|\($subjects | map("---|") | add)",
      (map(.case) | distinct | .[] as $case
          | $subjects | map(. as $subject | [$rows[] | select(.case == $case and .subject == $subject)][0].figures[$figure].median | short)
          | "| \($case) | \(join(" | ")) |"),
      "";

def significant: if . == 0 then . else places(1 - (log10 | floor)) end
    | tostring | if test("^[1-9]$") then . + ".0" elif test("^0\\.0*[1-9]$") then . + "0" else . end;
def interval: if . then "\(.[0] | significant) to \(.[1] | significant)" else "–" end;

def ratios:
    "| Comparison | Ratio | 95% interval | Pairs | Control |", "|---|---|---|---|---|",
    (.[] | select(.pairs)
        | "| \(.what) | \(.seen | significant) | \(.interval | interval) | \(.pairs) | \(.control.interval | interval) |"),
    "";

def orders:
    "## Steady order timeouts", "",
    "Named orders of 512 bytes arrive at a fixed rate. Nine in ten are cancelled after 2 to 40 s, and the others are delivered.",
    "A row has a stub broker unless it names a stock one, and starts empty unless it names pending messages.",
    "Times are in milliseconds: p50 / p99 / p99.9 / maximum.", "",
    "| Setup | Load | Refused | Holds | Cancels | Control | p99 lateness; of a direct send |", "|---|---|---|---|---|---|---|",
    (.[] | "| \(.setup) | \(.case | sub(" orders a second"; "/s")) | " + (.figures
        | "\(.refused + .refused_cancels | short) | \(times("hold")) | \(times("cancel")) | \(times("control")) | \(lateness) |")),
    "",
    "- The control is one hold without a name for every four orders, on the same connections. It is due in 30 minutes.",
    "- Of the cancelled orders, 20% are due in 4 minutes, 70% in 30 minutes and 10% within a year. In a wide mix, half are due in 4 minutes and half within a year.",
    "- Cancels that would fall after the end of a run are not sent. So a run of 60 s cancels only six orders in ten.",
    "- A latency counts from the time for which the request was scheduled. Each row is one run.",
    "- With the stub broker, the proxy's clock is set so that a checkpoint falls into the middle of the run.",
    "- Slow disks are modelled by `benches/slow_disk.c`, which delays syncs but not reads. They have 3,000 IOPS and 100 MB/s. The hard disk has 150 IOPS and 8 ms per sync.",
    "- Stock 5.5.0 gets cancels by unique key, and delays of up to two days. It responds before it syncs, and delivers up to a second early.", "";

def other_results:
    def figure($scenario; $subject; $name): [.[$scenario][] | select(.subject == $subject)][0].figures[$name].median | short;
    "Other results, with a million messages pending where that matters:", "",
    "| Measurement | Result |", "|---|---|",
    "| memory with all messages pending, MiB | \(figure("pending"; "proxy"; "memory_mib")) |",
    "| startup after kill -9, s | \(figure("pending"; "proxy"; "start_s")) |",
    "| p99 lookup by key, ms | \(figure("pending"; "proxy"; "find_p99_ms")) |",
    "| exported messages per second | \(figure("pending"; "proxy"; "exported_per_s")) |",
    "| imported messages per second | \(figure("pending"; "proxy"; "imported_per_s")) |",
    "| bulk cancels per second | \(figure("pending"; "proxy"; "bulk_cancels_per_s")) |",
    "| p99 lateness of another topic during a uniform burst, ms | \(figure("mixed"; "proxy + 4.9.7"; "other_topic_late_p99_ms")) |",
    "| latency added by relaying, 4 x 16 in flight, µs | \(figure("relay"; "proxy"; "added_p50_us")) |", "";

def names:
    "Replaces by name per second, with 32 in flight, beside the holds without a name:", "",
    "| Workload | Holds | Replaces | First tenth | Last tenth | Memory, MiB | Disk afterwards, MiB | Plus history and cancel records, MiB |", "|---|---|---|---|---|---|---|---|",
    (.[] | [.figures | .plain_holds_per_s, .accepted_per_s, .first_tenth_per_s, .last_tenth_per_s, .memory_mib, .after_mib, {median: (.history_mib.median + .cancel_records_mib.median)} | .median | short] as $cells
        | "| \(.case) | \($cells | join(" | ")) |"),
    "";

# The tables of the cancel scenario.
def cancel:
    "Requests per second with 32 in flight and 64-byte bodies, and in parentheses the CPU time of each in µs. Cancelled messages are picked at random, and are due in an hour to a year, or to two days on the stock broker. \"Recent\" ones were sent within the last seconds. With a peer, each proxy has half of the messages, and one gets all requests. The stock broker has `timerRocksDBEnable=true` and `timerStopEnqueue=true`; it neither syncs a cancel nor reports its outcome, and indexes after it responds.", "",
    "| Subject | Pending | Holds | Cancels by key, HTTP | The same, recent | Cancels from a client | Replaces of 1,000 names |", "|---|---|---|---|---|---|---|",
    (.[] | select(.case | endswith(" in flight"))
        | [.figures | [.accepted_per_s, .cpu_us_per_hold], [.http_cancels_per_s, .cpu_us_per_http_cancel], [.recent_cancels_per_s, .cpu_us_per_recent_cancel], [.client_cancels_per_s, .cpu_us_per_client_cancel], [.replaces_per_s, .cpu_us_per_replace]
            | if .[0] then "\(.[0].median | short) (\(.[1].median | short))" else "–" end] as $cells
        | "| \(.subject) | \(.case | split(" ")[1]) | \($cells | join(" | ")) |"),
    "",
    "Milliseconds to cancel the one pending message of a key, one request at a time. The first request passes the index entry of each earlier message once.", "",
    "| Key | First request | Median of 300 | Median with a fresh key |", "|---|---|---|---|",
    (.[] | select(.case | startswith("a key"))
        | "| \(.case) | \([.figures | .reused_key_first_ms, .reused_key_p50_ms, .fresh_key_p50_ms | .median | short] | join(" | ")) |"),
    "";

# The tables of the journal scenario.
def journal:
    "Delayed sends accepted per second on a stock 4.9.7 `SYNC_MASTER` with one slave. Here \"proxy\" has `--journal`, and \"stock levels\" sends delay level 18 directly to the master. Only code 0 counts.", "",
    (map(select(.case | endswith(" in flight")) | .case |= rtrimstr(" in flight")) | table("In flight"; "accepted_per_s")),
    (.[] | select(.case | startswith("standby")) | .figures
        | "At \(.accepted_per_s.median | short) holds and \(.cancelled_per_s.median | short) cancels per second, a standby lags by \(.lag_p99_ms.median | short) ms at p99 and by \(.lag_most_ms.median | short) ms at most.", ""),
    "Takeover by a standby. Times start at `kill -9` of the owner and include the wait for its lease to expire. Memory is the standby's peak. The handback counts from the owner's start on its directory.", "",
    "| Takeover | First delivery, s | First cancel, s | Slowest later cancel, s | Role `owner`, s | Handback, s | Memory before, MiB | Memory during, MiB |", "|---|---|---|---|---|---|---|---|",
    (.[] | select(.case | contains(" takeover"))
        | [.figures | .first_delivery_s, .first_cancel_s, .slowest_cancel_s, .loaded_s, .handback_s, .memory_before_mib, .memory_during_mib | .median | short] as $cells
        | "| \(.case | sub(" takeover"; "")) | \($cells | join(" | ")) |"),
    "";

(map(.parts) | add) as $parts
# Every report counts early and lost messages; a run with any writes no page.
| (map(.bars[]) | distinct) as $bars
| .[0]
| "# Benchmarks", "",
  "The [capacity benchmarks](capacity-benchmarks.md) have the highest rates, overload and ten million pending messages.", "",
  ($parts.orders | orders),
  "## Ratios", "",
  "![Each ratio of the next table, with its interval](\($chart))", "",
  ($bars | ratios),
  "## Results", "",
  "These figures depend on the machine and its load. Compare them only within a row.", "",
  "Delayed sends accepted per second. \"1 x 32\" is one connection with 32 requests in flight, as in a Java application with 32 sending threads.", "",
  (($parts.hold | map(select(.case | contains("in batches") | not) | .case |= split(" in flight")[0]))
      + ($parts.sustained | map(.case |= sub(" in flight,"; ", sustained for")))
      | table("In flight"; "accepted_per_s")),
  "Seconds until the last message of a burst is stored by the broker:", "",
  ($parts.mixed | table("Burst"; "last_after_s")),
  ($parts.cancel | cancel),
  ($parts.names | names),
  ($parts.journal | journal),
  ($parts | other_results),
  "## Where the proxy is behind", "",
  ($bars | map(select((.what | contains("hold rate")) and .interval and .interval[1] < 1) | .why // empty) | distinct | "- \(.[])"),
  "- At the peak rate, a cancel is slower than at a stock 5.5.0, which neither looks the message up nor syncs before it responds.",
  "- Plain sends are slower than on a direct connection, because they take one more hop.", "",
  "## Method", "",
  "`benches/compare.sh` writes this page and prints every figure. To measure your own machine, run `rocketmq-timer-proxy bench`.", "",
  "- Machine: \(machine). Brokers, proxy and load generator share it, over loopback.",
  "- \"proxy\" is a \($linkage) binary of version \(.version), with `--flush sync`, no scrubbing and a stub broker. \"proxy + 4.9.7\" has a stock broker. \"batches off\" adds `--storm-batches off`.",
  "- \"stock 5.3.3\" has the default flush mode, so it acknowledges before it syncs. \"stock 5.3.3 sync\" has `SYNC_FLUSH`, which is as durable as the proxy. Brokers have a heap of 2 GiB and commit log files of 64 MiB, and are warmed up first.",
  "- Subjects take turns, and each round reverses their order. A turn lasts 250 ms, or one burst. The next one begins when the subject is idle, or after 2 s. So these rates are peak rates, and periodic work can fall into another subject's turn.",
  "- A ratio is the median of the rounds' ratios, and its interval comes from the sign test. A pair is discarded if its steal times differ by over five points, unless fewer than six would remain.",
  "- The control compares two consecutive turns of one subject. Thirty pairs grow to at most 45 until its interval includes 1 and is within 10% of it.",
  "- An interval covers the noise within one run. A ratio can also shift with the host's load between runs.",
  "- A sustained turn is long, so its rate includes the background work done meanwhile. Each turn has a new proxy, and its messages share one due time.",
  "- Bursts and sustained turns take seconds, so they get only seven and nine pairs.",
  "- Bursts without a ratio, pending messages, names and takeovers are measured once. Bodies have 1 KiB unless stated.",
  "- A direct send has no delay and bypasses the proxy, during the same run. Its lateness is that of the machine and the broker.",
  "- Where messages are delivered, the run fails if the proxy delivers one early or not at all. Lateness at a stock broker comes from its store time, in whole milliseconds.",
  (.notes[] | "- Note: \(.)")
