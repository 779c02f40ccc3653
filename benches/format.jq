# The formats that report.jq and overload.jq share.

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

# The p50, p99, p99.9 and maximum of the order mix's requests of one kind.
def times($name): [.[$name + ("_p50", "_p99", "_p999", "_most") + "_ms"].median | if . >= 10 then round else places(1) end | short] | join(" / ");
def lateness: [.late_p99_ms, .direct_late_p99_ms | .median | places(1) | short] | join("; ");
def machine: .machine | "\(.cpu), \(.cores) cores, \(.memory_mib / 1024 | round) GiB, Linux \(.kernel)";
