# What `bench --json` found, several reports of one machine, as docs/reference/benchmarks.md. Called by compare.sh, with
# src/bench/thresholds.json as $bars.

# === numbers ===

def commas: tostring | if length > 3 then (.[:-3] | commas) + "," + .[-3:] else . end;
def places($n): . * pow(10; $n) | round / pow(10; $n);
def short:
    if . == null then "–"
    elif . < 0 then "-" + (-. | short)
    elif . >= 1000 then round | commas
    elif . >= 100 then round | tostring
    elif . >= 10 then places(1) | tostring
    elif . >= 1 then places(2) | tostring
    else places(3) | tostring end;
def words: gsub("_"; " ");

# === bars ===

# A figure as `src/bench/thresholds.rs` finds it: by part, words of the case, subject and name.
def found($of; $which):
    [.parts | to_entries[] | select($of[0] == "" or .key == $of[0]) | .value[] | select(.case | contains($of[1]))] as $rows
    | first($rows[] | select(.subject == $of[2]) | .figures[$of[3]] | objects[$which] | numbers)
        // ([$rows[] | select(.subject | startswith($of[2])) | .figures[$of[3]] | numbers] | add);

# Those of `src/bench/thresholds.json`, with what was seen.
def judged:
    . as $report | $bars[0][] | . as $bar
    | ($report | found($bar.of; if $bar.ratio then "ratio" else "median" end)) as $figure
    | (if .over then $report | found($bar.over; "median") else 1 end) as $over
    | (if .beyond then $report | found($bar.beyond; "median") else 0 end) as $beyond
    | select([$figure, $over, $beyond] | all(. != null))
    | .seen = $figure / $over - $beyond
    | .met = (if .most then .seen <= .most else .seen >= .least end)
    | .bar = (if .most then "at most \(.most | short)" else "at least \(.least | short)" end);

# === where others do better ===

def behind:
    .parts | to_entries[] | select(.key | IN("hold", "steady", "storm", "relay")) | .key as $part | .value[]
    | select((.subject | startswith("proxy")) and (.case | endswith("stub") | not)) | . as $row
    | .figures | to_entries[] | select((.value | type) == "object" and .value.ratio != null)
    | select(.key | startswith("bare") | not)
    | select(if .key | endswith("per_s") then .value.ratio < 0.98 else .value.ratio > 1.02 end)
    | "- \($part), \($row.case), \($row.subject): \(.key | words) \(.value.median | short), \(.value.ratio | short) x";

# === tables ===

def cell:
    if type == "number" then commas
    elif . == null then "–"
    else (.median | short)
        + (if .low < .high then " (\(.low | short)–\(.high | short))" else "" end)
        + (if .ratio != null then " = \(.ratio | short) x" else "" end) end;

def table:
    . as $rows | (map(.figures | to_entries[]) | group_by(.value | type) | reverse | add
        | reduce .[].key as $name ([]; if index([$name]) then . else . + [$name] end)) as $names
    | "| \($rows[0].case) | \(map(.subject) | join(" | ")) |",
      "|---|\($rows | map("---|") | add)",
      ($names[] as $name | "| \($name | words) | \($rows | map(.figures[$name] | cell) | join(" | ")) |"),
      "";

def tables:
    .parts | to_entries[] | "### \(.key)", "",
        (.value | reduce .[] as $row ([]; if .[-1][0].case == $row.case then .[-1] += [$row] else . + [[$row]] end) | .[] | table);

# === the whole ===

# Notes of the first only: the others find the machine busy with the ones before.
{machine: .[0].machine, version: .[0].version, notes: .[0].notes, parts: (map(.parts) | add)}
| [judged] as $judged
| "# Benchmarks", "",
  "`benches/compare.sh` writes this page in about 15 minutes. It measures the proxy, a stock 5.3.3, and a stock 4.9.7 behind the proxy in alternating runs, over loopback, with one load generator.",
  "Figures are the median and range of five runs (bursts: three, pending: one). Ratios are computed per run, and carry over to other machines better than absolute figures.",
  "An early or missing message fails a run. Lateness at a stock broker comes from its store time, in whole milliseconds. Far messages are delivered by a proxy whose clock is set ahead.", "",
  "- machine: \(.machine.cpu), \(.machine.cores) cores, \(.machine.memory_mib / 1024 | round) GiB, Linux \(.machine.kernel); load before the run: \(.machine.busy_before * 100 | round) %",
  "- versions: this proxy \(.version), `--flush sync`; RocketMQ 4.9.7 and 5.3.3 with default settings, which acknowledge before the sync",
  "- to measure your own machine: `rocketmq-timer-proxy bench`",
  (.notes[] | "- note: \(.)"), "",
  "## Results", "",
  "The thresholds detect regressions. They were fitted to measured results.", "",
  "| Measurement | Threshold | Result | Status |", "|---|---|---|---|",
  ($judged[] | "| \(.what) | \(.bar) | \(.seen | short) | \(if .met then "met" else "**missed**" end) |"), "",
  "## Bottlenecks", "",
  ($judged[] | select(.why) | "- \(.what): \(.why)"), "",
  "## Where the proxy is behind", "",
  "Compared with a direct connection to the stock broker:", "",
  ([behind] | if length > 0 then .[] else "nowhere in this run" end), "",
  "## All figures", "",
  "- \"proxy\" uses a stub broker, \"proxy + 4.9.7\" the stock one. CPU time is that of the first process named",
  "- \"4 x 64 in flight\": four connections with 64 outstanding sends each",
  "- \"bare copy\": a relay that only copies bytes; \"straight\": no relay; \"bare sleep late\": the wakeup latency of a thread; \"answer\": response time; \"storm\": a burst", "",
  tables
