//! The request and the response type of each admin command.

use hyper::Method;

use super::{AdminSubcommand, ExpiredArgs, SelectorArgs};
use crate::api::changes::{
    CancelRangeQuery, ChangeByKeyQuery, ChangeByNameQuery, Changed, Reschedule, Time,
};
use crate::api::client::Request;
use crate::api::expired::{DiscardQuery, ExpiredHandled, ExpiredQuery, ExpiredTopics};
use crate::api::journal::{JournalQuery, Journals, QueueQuery};
use crate::api::messages::{KeyQuery, ListQuery, Messages, NameQuery, StateFilter};
use crate::api::overrides::{
    OptionalTopicQuery, PauseRequest, PauseSet, QuotaRequest, RateRequest, RateSet, RedirectQuery,
    RedirectSet, Redriven, ResumeQuery, Resumed, TopicQuery, UndoRedirectQuery,
};
use crate::api::path;
use crate::api::peers::{PeerList, PeerRemoved, RemovePeerQuery};
use crate::api::search::FindQuery;
use crate::api::selection::{CancelSelectionQuery, SearchQuery, SelectionQuery, WithSelection};
use crate::api::series::{SeriesPauseSet, SeriesQuery, UNTIL_NEXT};
use crate::api::status::{Brokers, Forecast, ForecastQuery, Live, Observations, Status, Topics};
use crate::api::transfer::{HandoffResolved, HandoffStatus, ResolveQuery};
use crate::cli::commands::admin::render::ManualRun;
use crate::cli::commands::admin::selection::SelectionCommand;
use crate::cli::commands::admin::{AdminCommand, IdInTopic, Render, command};
use crate::cli::selection_flags::SelectionArgs;
use crate::cli::value_parsers::Limit;
use crate::intercept::schedule::check_name;
use crate::remoting::message_id;

impl AdminSubcommand {
    pub(crate) fn into_command(self) -> AdminCommand {
        match self {
            Self::Find { selector, exact } => selector.find(exact),
            Self::List { selection, state, limit, after } => {
                list(selection.into(), ListQuery { state, limit, after })
            }
            Self::Cancel { all: true, selection, confirm, no_backup, .. } => {
                cancel_all(selection, confirm, no_backup)
            }
            Self::Cancel { id_or_key, name, selection, expect, .. }
                if id_or_key.is_some() || name.is_some() =>
            {
                let SelectionArgs { topic, tag, .. } = selection;
                SelectorArgs { id_or_key, name, topic, tag }.change(delete, expect)
            }
            Self::Cancel { selection, confirm, no_backup, .. } => {
                cancel_range(selection, confirm, no_backup)
            }
            Self::Reschedule { by: Some(by), selection, confirm, .. } => {
                SelectionCommand::shift(selection.into(), by, confirm).into()
            }
            Self::Reschedule { id_or_key, name, selection, due, expect, .. } => {
                let SelectionArgs { topic, tag, .. } = selection;
                // Clap requires the due time unless --all is given.
                SelectorArgs { id_or_key, name, topic, tag }
                    .reschedule(due.unwrap_or_default(), expect)
            }
            Self::Health => command::<Live>(Request::get(path::LIVE)),
            Self::Status => command::<Status>(Request::get(path::STATUS)),
            Self::Topics => command::<Topics>(Request::get(path::TOPICS)),
            Self::Brokers => command::<Brokers>(Request::get(path::BROKERS)),
            Self::Parked => command::<Messages>(Request::get(path::PARKED)),
            Self::Expired(args) => expired(args),
            Self::Observed => command::<Observations>(Request::get(path::OBSERVED)),
            Self::Forecast { topic, step, from, to } => {
                let query = ForecastQuery { topic, step, from, to, ..ForecastQuery::default() };
                command::<Forecast>(Request::get(path::FORECAST).query(&query))
            }
            Self::Pause { topic, name, lasts, reason, shorten } => {
                pause(topic, name, &PauseRequest { until: lasts, reason, shorten })
            }
            Self::Resume { topic, name, rate } => resume(topic, name, rate),
            Self::Skip(it) => skip(it.topic, it.name),
            Self::Run(it) => run_now(Some(it.topic), Some(it.name)),
            Self::Rate { topic, per_second } => rate(topic, per_second),
            Self::Redirect { from, to, permanent, force } => redirect(from, to, permanent, force),
            Self::Quota { topic, messages } => quota(topic, messages),
            Self::Redrive { topic } => {
                command::<Redriven>(post(path::REDRIVE).query(&OptionalTopicQuery { topic }))
            }
            Self::Journal { drop: Some(name), broker: Some(broker), .. } => {
                command::<Journals>(post(path::DROP_QUEUE).query(&QueueQuery { name, broker }))
            }
            Self::Journal { retire: Some(name), .. } => journal(path::RETIRE_JOURNAL, name),
            Self::Journal { compact: Some(name), .. } => journal(path::COMPACT_JOURNAL, name),
            Self::Journal { force_takeover: Some(name), .. } => journal(path::FORCE_TAKEOVER, name),
            Self::Journal { acknowledge_loss: Some(name), .. } => {
                journal(path::ACKNOWLEDGE_LOSS, name)
            }
            Self::Journal { .. } => command::<Journals>(Request::get(path::JOURNAL)),
            Self::Peers { remove: None } => command::<PeerList>(Request::get(path::PEERS)),
            Self::Peers { remove: Some(address) } => command::<PeerRemoved>(
                delete(path::PEERS).query(&RemovePeerQuery { address, process: None }),
            ),
            Self::Handoff { owner: None } => command::<HandoffStatus>(Request::get(path::HANDOFF)),
            Self::Handoff { owner: Some(owner) } => command::<HandoffResolved>(
                post(path::RESOLVE_HANDOFF).query(&ResolveQuery { owner }),
            ),
        }
    }
}

fn rate(topic: String, Limit(rate): Limit) -> AdminCommand {
    let set = |per_second| put(path::RATES).json(&RateRequest { per_second });
    let request = rate.map_or_else(|| delete(path::RATES), set);
    command::<RateSet>(request.query(&TopicQuery { topic }))
}

fn cancel_all(selection: SelectionArgs, confirm: Option<String>, no_backup: bool) -> AdminCommand {
    let no_backup = no_backup.then_some(true);
    let Some(confirm) = confirm else {
        let query = SearchQuery { no_backup, ..SearchQuery::default() };
        return SelectionCommand::Preview(selection.into(), query).into();
    };
    let query = CancelSelectionQuery { confirm, cursor: None, no_backup };
    SelectionCommand::Cancel(selection.into(), query).into()
}

fn cancel_range(
    selection: SelectionArgs,
    confirm: Option<String>,
    no_backup: bool,
) -> AdminCommand {
    let SelectionArgs { topic, from, to, .. } = selection;
    let no_backup = no_backup.then_some(true);
    let query = CancelRangeQuery { topic: topic.unwrap_or_default(), from, to, confirm, no_backup };
    command::<Changed>(delete(path::TIMERS).query(&query))
}

/// One way to read the word that selects messages.
enum Reading {
    Id(String),
    Key(String),
    Name(String),
}

impl SelectorArgs {
    /// The readings that lookups and changes try in turn, until one matches. Never empty.
    fn readings(&self) -> Vec<Reading> {
        if let Some(name) = &self.name {
            return vec![Reading::Name(name.clone())];
        }
        // Clap requires it unless --name is given.
        let word = self.id_or_key.clone().unwrap_or_default();
        let mut readings = Vec::new();
        if self.topic.is_none() {
            readings.push(Reading::Id(word.clone()));
        }
        readings.push(Reading::Key(word.clone()));
        // A request by name has no tag.
        if self.tag.is_none() && check_name(word.as_bytes()).is_ok() {
            readings.push(Reading::Name(word));
        }
        readings
    }

    /// `None` without a topic, or if the word cannot be an id.
    fn id_in_topic(&self, request: impl Fn(&str) -> Request) -> Option<Box<IdInTopic>> {
        let (word, topic) = (self.id_or_key.as_ref()?, self.topic.clone()?);
        let id = message_id::short(message_id::decode(word)?);
        let request = request(&path::of_message(&id));
        Some(Box::new(IdInTopic { id, topic, tag: self.tag.clone(), request }))
    }

    fn find(self, exact: bool) -> AdminCommand {
        let Self { id_or_key, name, topic, tag } = self.clone();
        let query = FindQuery {
            name: name.is_some().then_some(true),
            text: name.or(id_or_key).unwrap_or_default(),
            topic,
            tag,
            exact: exact.then_some(true),
            cursor: None,
        };
        AdminCommand { search: Some(query), ..self.look_up() }
    }

    /// Finds what a change would concern.
    fn look_up(self) -> AdminCommand {
        let readings = self.readings();
        let is_lookup_by_id = matches!(readings.first(), Some(Reading::Id(_)));
        let lookup = |reading: Reading| {
            let (topic, tag) = (self.topic.clone(), self.tag.clone());
            let timers = Request::get(path::TIMERS);
            match reading {
                Reading::Id(id) => Request::get(&path::of_message(&id)),
                Reading::Key(key) => timers.query(&KeyQuery { topic, key, tag, body: None }),
                Reading::Name(name) => timers.query(&NameQuery { topic, name, body: None }),
            }
        };
        let requests = readings.into_iter().map(lookup).collect();
        let id_in_topic = self.id_in_topic(Request::get);
        AdminCommand { is_lookup_by_id, id_in_topic, ..first_match::<Messages>(requests) }
    }

    fn reschedule(self, due: String, expect: Option<usize>) -> AdminCommand {
        let postponement =
            due.starts_with('+').then(|| Box::new((self.clone().look_up(), due.clone())));
        let body = Reschedule { due: Time::Text(due) };
        let patch = |path: &str| Request::new(Method::PATCH, path).json(&body);
        AdminCommand { postponement, ..self.change(patch, expect) }
    }

    fn change(self, request: impl Fn(&str) -> Request, expect: Option<usize>) -> AdminCommand {
        let change = |reading: Reading| match (reading, self.topic.clone()) {
            (Reading::Id(id), _) => Some(request(&path::of_message(&id))),
            (Reading::Key(key), Some(topic)) => {
                let query = ChangeByKeyQuery { topic, key, tag: self.tag.clone(), expect };
                Some(request(path::TIMERS).query(&query))
            }
            (Reading::Name(name), Some(topic)) => {
                Some(request(path::TIMERS).query(&ChangeByNameQuery { topic, name, expect }))
            }
            // If the word is a key or name, the response to its reading as an id asks for the topic.
            (_, None) => None,
        };
        let requests = self.readings().into_iter().filter_map(change).collect();
        // A request by id cannot check a count.
        let id_in_topic =
            if expect.is_some_and(|it| it != 1) { None } else { self.id_in_topic(request) };
        AdminCommand { id_in_topic, ..first_match::<Changed>(requests) }
    }
}

/// Sends the requests in turn, as long as nothing is found. `requests` is not empty.
fn first_match<T: Render>(mut requests: Vec<Request>) -> AdminCommand {
    let first = requests.remove(0);
    AdminCommand { fallbacks: requests, ..command::<T>(first) }
}

fn list(selection: SelectionQuery, rest: ListQuery) -> AdminCommand {
    if matches!(rest.state, None | Some(StateFilter::Series)) {
        return SelectionCommand::List(selection, rest).into();
    }
    command::<Messages>(Request::get(path::TIMERS).query(&WithSelection { selection, rest }))
}

fn redirect(from: String, to: String, permanent: bool, force: bool) -> AdminCommand {
    if to == "off" {
        return command::<RedirectSet>(delete(path::REDIRECTS).query(&UndoRedirectQuery { from }));
    }
    let [permanent, force] = [permanent, force].map(|it| it.then_some(true));
    let query = RedirectQuery { from, to, permanent, force };
    command::<RedirectSet>(put(path::REDIRECTS).query(&query))
}

fn pause(topic: String, name: Option<String>, body: &PauseRequest) -> AdminCommand {
    match name {
        None => command::<PauseSet>(put(path::PAUSES).query(&TopicQuery { topic }).json(body)),
        Some(name) => command::<SeriesPauseSet>(
            put(path::SERIES_PAUSES).query(&SeriesQuery { topic, name }).json(body),
        ),
    }
}

fn skip(topic: String, name: String) -> AdminCommand {
    let until = Some(UNTIL_NEXT.into());
    pause(topic, Some(name), &PauseRequest { until, reason: String::new(), shorten: false })
}

fn resume(topic: String, name: Option<String>, per_second: Option<u64>) -> AdminCommand {
    match name {
        None => command::<Resumed>(delete(path::PAUSES).query(&ResumeQuery { topic, per_second })),
        Some(name) => command::<SeriesPauseSet>(
            delete(path::SERIES_PAUSES).query(&SeriesQuery { topic, name }),
        ),
    }
}

fn run_now(topic: Option<String>, name: Option<String>) -> AdminCommand {
    let series = SelectorArgs { id_or_key: None, name, topic, tag: None };
    command::<ManualRun>(series.reschedule("0s".to_owned(), None).request)
}

fn quota(topic: String, Limit(messages): Limit) -> AdminCommand {
    let set = |max_pending| put(path::QUOTAS).json(&QuotaRequest { max_pending });
    let request = messages.map_or_else(|| delete(path::QUOTAS), set);
    command::<RateSet>(request.query(&TopicQuery { topic }))
}

fn expired(ExpiredArgs { topic, deliver, discard, confirm }: ExpiredArgs) -> AdminCommand {
    if deliver {
        let request = post(path::DELIVER_EXPIRED).query(&ExpiredQuery { topic });
        AdminCommand { delivers_expired: true, ..command::<ExpiredHandled>(request) }
    } else if discard {
        command::<ExpiredHandled>(delete(path::EXPIRED).query(&DiscardQuery { topic, confirm }))
    } else {
        command::<ExpiredTopics>(Request::get(path::EXPIRED).query(&ExpiredQuery { topic }))
    }
}

fn journal(path: &str, name: String) -> AdminCommand {
    command::<Journals>(post(path).query(&JournalQuery { name }))
}

fn put(path: &str) -> Request {
    Request::new(Method::PUT, path)
}

fn post(path: &str) -> Request {
    Request::new(Method::POST, path)
}

fn delete(path: &str) -> Request {
    Request::new(Method::DELETE, path)
}
