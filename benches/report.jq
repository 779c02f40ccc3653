# What `bench --json` found, several reports of one machine, as docs/BENCHMARKS.md. Called by compare.sh, with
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
  "Written by `benches/compare.sh`, which anybody can run again: the proxy, a stock RocketMQ 5.3.3 with its own timers, and a stock 4.9.7 with",
  "the proxy in front of it, on one machine, over loopback, under the same generator, taking turns. Figures are medians of five runs (storms: three,",
  "pending messages: one), with the lowest and the highest; ratios are taken run by run. Absolute figures do not travel; ratios do, more or less.", "",
  "- machine: \(.machine.cpu), \(.machine.cores) cores, \(.machine.memory_mib / 1024 | round) GiB, Linux \(.machine.kernel); busy with other things before: \(.machine.busy_before * 100 | round) %",
  "- versions: this proxy \(.version), `--flush sync`; RocketMQ 4.9.7 and 5.3.3 as they come, which acknowledge before the sync",
  "- one's own machine, without other brokers: `rocketmq-timer-proxy bench`",
  (.notes[] | "- note: \(.)"), "",
  "## What is promised, and what was seen", "",
  "`bench` prints the same on any machine, but for what needs a stock broker. \"To\" means a ratio.", "",
  "| | bar | seen | |", "|---|---|---|---|",
  ($judged[] | "| \(.what) | \(.bar) | \(.seen | short) | \(if .met then "met" else "**missed**" end) |"), "",
  "## What keeps them from being better", "",
  ($judged[] | select(.why) | "- \(.what): \(.why)"), "",
  "## Where the proxy is behind", "",
  "Beside the stock broker in the first column of the tables below, which for plain sends is the way without the proxy:", "",
  ([behind] | if length > 0 then .[] else "nowhere in this run" end), "",
  "## All figures", "",
  "- \"proxy\" stands in front of a stub broker that only counts, \"proxy + 4.9.7\" in front of the stock broker. CPU time is that of the process named first, so of the proxy without the broker behind it",
  "- \"4 x 64 in flight\": four connections with 64 sends each that are not answered yet",
  "- \"bare copy\": a relay that copies bytes and knows nothing of them; \"straight\": without any relay; \"bare sleep late\": how late a thread of this machine wakes up at best", "",
  tables
