# Reads and formats the figures of one row of a `bench --json` report.

def commas: tostring | if length > 3 then (.[:-3] | commas) + "," + .[-3:] else . end;
def places($n): . * pow(10; $n) | round / pow(10; $n);
def short:
    if . == null then "–"
    elif . <= -0.05 then "-" + (-. | short)
    elif . >= 10 then round | commas
    else fabs | places(1) | tostring end;

# A median or a count, or null if it was not measured.
def figure($name): .figures[$name] | if type == "object" then .median else . end;
def cell($name): figure($name) | short;
def cells($names): [cell($names[])] | join("; ");

# Of the order mix.
def rate: .case | split(" ")[0] | gsub(","; "") | tonumber;
def refused: figure("refused") + figure("refused_cancels");
def is_sustained: refused + figure("missing") == 0 and figure("hold_p99_ms") < 100 and figure("cancel_p99_ms") < 100;
