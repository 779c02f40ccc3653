//! The flags of `bench`, and of the processes that it starts.

use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand};

use crate::bench::{Options, Part, Shape, Target};
use crate::cli::value_parsers::{address, duration_within, size_within};
use crate::cli::{Action, Serve};
use crate::config::Invalid;
use crate::config::tls::Identity;

/// Measure the proxy on this machine, and other brokers beside it.
///
/// Starts this proxy in front of a stub broker that only counts, both on loopback, and loads it. Takes about
/// four minutes, half of one with --quick, and wants the machine to itself: where `bare sleep late` is
/// high, something else was running.
///
/// Figures are medians of --runs, with the lowest and the highest in parentheses. What is compared takes
/// turns; "= 2 x" is the ratio to the first column that has this figure, taken run by run.
///
/// Tables go to stdout, progress to stderr. Exit codes: 0 done, 1 failed, or a message came early or not
/// at all, 64 wrong usage.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  rocketmq-timer-proxy bench --data-dir /var/lib
      is the disk that will hold the messages fast enough, and the machine?
  rocketmq-timer-proxy bench hold steady storm --target stock-5=127.0.0.1:9876
      how do the timers of a 5.x broker do with the same load?
  rocketmq-timer-proxy bench relay --target straight=127.0.0.1:9876 --target proxy=127.0.0.1:9877
      what do plain sends to a real broker pay for the way through a proxy?
Never name a cluster that others use: it gets all the load, and what it holds for later stays in it.")]
pub(crate) struct Bench {
    /// What to measure [default: all, in this order].
    #[arg(value_name = "PART", value_parser = part())]
    parts: Vec<Part>,

    /// The name server of a cluster that gets the loads of hold, steady, storm and relay, too. NAME stands
    /// in the tables; PID is the process on this machine whose CPU time counts. Delays are asked for with
    /// TIMER_DELIVER_MS, which brokers know from 5.0 on. Topics named rocketmq-timer-proxy-bench-... are made
    /// on its first broker and deleted at the end; how late a message was is told by the broker's store time.
    #[arg(long = "target", value_name = "[NAME=]IP:PORT[@PID]")]
    targets: Vec<Target>,

    /// Another build of this program, to be measured beside this one: an older release, or a newer one.
    #[arg(long, value_name = "BINARY")]
    against: Option<PathBuf>,

    /// Directory on the disk to be measured. A directory of the run is made in it and removed.
    #[arg(long, value_name = "DIR", default_value = ".")]
    data_dir: PathBuf,

    /// Smaller sizes, for a first look: what the defaults in brackets name second.
    #[arg(long)]
    quick: bool,

    /// JSON on stdout, with the same figures; the tables go to stderr then.
    #[arg(long)]
    json: bool,

    /// How often each thing is measured, 1 to 100 [default: 3, quick 1].
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=100))]
    runs: Option<u16>,

    /// How long each measurement of disk, hold, steady and relay takes, 50ms to 10m [default: 1500ms, quick
    /// 300ms].
    #[arg(long, value_name = "DURATION", value_parser = duration_within(("50ms", "10m")))]
    slice: Option<Duration>,

    /// Connections and sends in flight on each, for hold and relay [default: 4x64,4x512 and 1x1,4x16].
    #[arg(long, value_name = "CONNECTIONSxWINDOW,...", value_delimiter = ',')]
    shapes: Option<Vec<Shape>>,

    /// When the messages of hold are due, 1m to 366d. Far ones cost more: they are copied into files
    /// meanwhile. Brokers of 5.x take 3d at most.
    #[arg(long, value_name = "DURATION", default_value = "1d", value_parser = duration_within(("1m", "366d")))]
    delay: Duration,

    /// Sends a second of steady.
    #[arg(long, value_name = "COUNT", default_value = "1000", value_parser = count(1..=100_000))]
    rate: usize,

    /// Messages of storm [default: 50000, quick 5000].
    #[arg(long, value_name = "COUNT", value_parser = count(1..=10_000_000))]
    messages: Option<usize>,

    /// Messages of pending that are due in an hour to a year [default: 200000, quick 20000]. Finding, cancelling and moving
    /// them is measured from 200,000 on.
    #[arg(long, value_name = "COUNT", value_parser = count(1..=100_000_000))]
    pending: Option<usize>,

    /// Messages of pending, besides, that are due within minutes and stay in memory.
    #[arg(long, value_name = "COUNT", default_value = "0", value_parser = count(0..=100_000_000))]
    near: usize,

    /// Size of a message body, 8B to 1MiB.
    #[arg(long, value_name = "SIZE", default_value = "1KiB", value_parser = size_within(("8B", "1MiB")))]
    body: u64,
}

impl Bench {
    pub(crate) fn into_options(self) -> Options {
        let by_size = |usual, quick| if self.quick { quick } else { usual };
        let mut parts = Vec::new();
        for part in self.parts {
            if !parts.contains(&part) {
                parts.push(part);
            }
        }
        if parts.is_empty() {
            parts.extend(Part::ALL.map(|(_, _, part)| part));
        }
        Options {
            parts,
            targets: self.targets,
            against: self.against,
            data_dir: self.data_dir,
            runs: self.runs.map_or(by_size(3, 1), usize::from),
            slice: self.slice.unwrap_or(Duration::from_millis(by_size(1_500, 300) as u64)),
            shapes: self.shapes,
            delay: self.delay,
            rate: self.rate,
            messages: self.messages.unwrap_or(by_size(50_000, 5_000)),
            pending: self.pending.unwrap_or(by_size(200_000, 20_000)),
            near: self.near,
            body: self.body as usize,
            json: self.json,
        }
    }
}

fn part() -> impl TypedValueParser<Value = Part> {
    let values = Part::ALL.map(|(name, about, _)| PossibleValue::new(name).help(about));
    PossibleValuesParser::new(values).try_map(|name| {
        let part = Part::ALL.into_iter().find(|(known, _, _)| *known == name);
        part.map(|(_, _, part)| part).ok_or_else(|| Invalid("no such part".to_owned()))
    })
}

/// A whole number in these bounds.
fn count(bounds: RangeInclusive<usize>) -> impl Fn(&str) -> Result<usize, Invalid> + Clone {
    move |text| {
        let read = text.parse().ok().filter(|count| bounds.contains(count));
        let (least, most) = (bounds.start(), bounds.end());
        read.ok_or_else(|| Invalid(format!("a whole number from {least} to {most}")))
    }
}

/// What `bench` starts; nobody types it.
#[derive(Debug, Subcommand)]
pub(crate) enum BenchChild {
    /// The proxy.
    Proxy {
        /// How far its clock is ahead of the machine's.
        #[arg(long, value_parser = duration_within(("0s", "366d")))]
        clock_ahead: Duration,
        #[command(flatten)]
        serve: Box<Serve>,
    },
    /// A bare copy relay.
    Copy {
        /// Where it copies to.
        #[arg(value_parser = address)]
        to: SocketAddr,
        /// Certificate and key, if clients encrypt.
        #[arg(num_args = 2)]
        identity: Vec<PathBuf>,
    },
}

impl BenchChild {
    pub(crate) fn into_action(self) -> Result<Action, Invalid> {
        Ok(match self {
            Self::Proxy { clock_ahead, serve } => {
                Action::BenchProxy(Box::new(serve.into_settings()?), clock_ahead)
            }
            Self::Copy { to, identity } => {
                let own = <[PathBuf; 2]>::try_from(identity).ok();
                Action::BenchCopy(to, own.map(|[cert, key]| Identity { cert, key }))
            }
        })
    }
}
