// The responses that the console reads. /api/v1/openapi.json describes each field.

/** An English sentence from the proxy. It is not a `string`, so that only `proxyText` can show it. */
export interface ProxyText {
  readonly isProxyText: true;
}

/** The proxies that a response does not cover. */
export interface Merged {
  unanswered?: string[];
  problems?: ProxyText[];
  /** Those of the problems that describe unreadable messages. */
  lost?: ProxyText[];
}

export interface Access {
  who: string;
  readOnly: boolean;
  /** Only for the token of a team or an application. */
  topics?: string[];
  team?: boolean;
}

export interface Condition {
  id: string;
  code: string;
  params: Record<string, string>;
  severity: "page" | "ticket" | "info";
  title: string;
  detail?: ProxyText;
  remedy: string;
  count?: number;
  limit?: number;
  endsMs?: number;
  causedBy?: string;
  proxies?: string[];
}

export interface Journal {
  journal: string;
  broker: string;
  name: string;
  role: "owner" | "loading" | "standby" | "removing" | "forced" | "retired" | "waiting";
  owner: string | null;
  replication: "sync" | "dledger" | "none" | null;
  lagMs: number | null;
  messages: number;
  unprotected: number;
  copies: number;
}

export interface ActiveOverride {
  kind: "pause" | "series-pause" | "rate-limit" | "quota" | "redirect" | "other";
  subject: string;
  name?: string;
  pause?: SeriesPause;
  limit?: number;
  needsOperator?: boolean;
  missingAt?: string[];
}

export interface ExpiredTopic {
  topic: string;
  messages: number;
  firstDueMs: number;
  lastDueMs: number;
}

export interface ExpiredHandled extends Merged {
  queued: number;
  skipped: number;
  discarded: number;
  remaining: number;
  more: boolean;
  reasons?: ProxyText[];
}

export interface Status extends Merged {
  incomplete?: boolean;
  pending: number;
  overdue: number;
  late: number;
  paused: number;
  parked: number;
  inDoubt: number;
  oldestMs: number | null;
  atMs: number;
  missing: string[];
  conditions: Condition[];
  overrides: ActiveOverride[];
  journals?: Journal[];
}

export interface Topic {
  topic: string;
  pending: number;
  overdue: number;
  parked: number;
  oldestMs: number | null;
  nextDue: string | null;
  perSecond: number;
  limit: number | null;
  paused: { since: string; until: string; reason: string; by: string } | null;
  quota?: { percent: number; limit: number };
  /** The quota that an operator has set. */
  maxPending?: number;
  notPausedAt?: string[];
  notLimitedAt?: string[];
}

export interface Broker {
  broker: string;
  address: string | null;
  overdue: number;
  parked: number;
  oldestMs: number | null;
  failingSince: string | null;
  why: ProxyText | null;
  redirectedTo: string | null;
  forced?: boolean;
}

export interface ProxyHealth {
  name: string | null;
  pending: number;
  late: number;
  parked: number;
  refuses: string | null;
  missing: string[];
}

export interface Peer {
  address: string;
  reachable: boolean;
  health?: ProxyHealth;
}

export type MessageState =
  "pending" | "overdue" | "in-flight" | "parked" | "in-doubt" | "delivered" | "cancelled" | "moved" | "ended";

/** Why a message in the state `cancelled` was withdrawn, unless a request has cancelled it. */
export type EndedAs = "replaced" | "expired";

/** What a badge shows, and what the filter selects. */
export type ShownState = MessageState | EndedAs | "series";

export interface Run {
  dueMs: number;
  latenessMs: number;
  outcome: "delivered" | "expired" | "skipped";
  merged: boolean;
  count: number;
  uniqueKey: string;
}

export interface SeriesPause {
  until: string | null;
  reason: string;
  by: string;
  /** Only the occurrence at `until` is skipped. */
  skip?: boolean;
}

export interface Series {
  repeat: string;
  zone?: string;
  until?: string;
  next: string[];
  runs?: Run[];
  paused?: SeriesPause;
  /** With `paused`: the first occurrence that is not skipped. */
  nextDelivery?: string;
}

export interface Actor {
  means: string;
  selectedBy?: string;
  address?: string;
  account?: string;
  token?: string;
}

export interface Finding {
  kind: "dead-letter" | "expired-run" | "failed" | "not-passed" | "unknown";
  groups?: string[];
}

export interface Message {
  id: string;
  state: MessageState;
  endedAs?: EndedAs;
  ended?: string;
  endedBy?: Actor;
  rescheduled?: string;
  rescheduledBy?: Actor;
  delivered?: { broker: string; queue: number; offset?: number };
  /** Only in the result of a search for a key. */
  finding?: Finding;
  refusals?: number;
  why?: ProxyText;
  dueMs?: number;
  accepted?: string;
  client?: string;
  broker?: string;
  topic?: string;
  queue?: number;
  uniqueKey?: string;
  keys?: string;
  keysTruncated?: boolean;
  retry?: number;
  tag?: string;
  name?: string;
  /** Only for a held message. */
  expires?: string;
  series?: Series;
  properties?: Record<string, string>;
  body?: string;
  bodyBase64?: string;
  compressed?: boolean;
  /** Only in a search: the due time and the position, which order the messages. */
  place?: string;
  proxy?: string;
}

export interface WhyUnknown {
  cause:
    | "denied"
    | "broadcasting"
    | "no-offset"
    | "not-indexed"
    | "no-unique-key"
    | "beyond-queue"
    | "unreachable"
    | "failed";
  detail?: ProxyText;
}

export type Verdict = "yes" | "no" | "unknown";

export interface GroupReport {
  group: string;
  passed: Verdict;
  passedUnknown?: WhyUnknown;
  lag?: number;
  earlierMessages?: number;
  offline?: boolean;
  tagExcluded?: boolean;
  deadLetter: Verdict;
  deadLetterUnknown?: WhyUnknown;
  deadLetterMs?: number;
  retries?: number;
  retriesUnknown?: WhyUnknown;
  nextRetryMs?: number;
}

export interface DeliveryReport {
  /** Only for a run of a series. */
  runDueMs?: number;
  groups: GroupReport[];
  moreGroups?: number;
  groupsUnknown?: WhyUnknown;
  finding?: Finding;
}

export interface FindResult extends Messages {
  conclusion: {
    exact: boolean;
    /** An index in `messages`. */
    worst?: number;
    searched: "ids" | "whole" | "parts" | "incomplete";
    history: string;
    otherTopics?: string[];
  };
  consumption?: { more?: boolean };
  consumptionError?: ProxyText;
  /** Absent from the last step. */
  progress?: { inHistory: boolean; percent: number; cursor: string };
}

export type Outcome = "never" | "moved" | "delivered" | "maybe" | "undecided";

export interface ChangeResult {
  id?: string;
  outcome: Outcome;
  why?: ProxyText;
  seriesEnded?: boolean;
}

/** The messages and names are this step's. The numbers include the earlier steps. */
export interface SearchStep extends Merged {
  messages: Message[];
  matched: number;
  series?: number;
  seriesNames?: string[];
  replacing?: number;
  scanned: number;
  total: number;
  cursor: string | null;
  confirm?: string;
  undo?: string;
  warning?: ProxyText;
}

export interface SavedCancel {
  id: string;
  at: string;
  topic: string | null;
}

export interface Undone extends Merged {
  files: number;
  restored: number;
  held: number;
  skipped: number;
  rejected: number;
  undecided: number;
  reasons: Record<string, number>;
  more: boolean;
}

export type CancelStep = Changed & { saved?: string; undo?: string; cursor: string | null };

/** What the message table shows. */
export interface Page extends Messages {
  /** On all pages. */
  matched?: number;
  /** Matches of the key that the other fields exclude. */
  hidden?: number;
  isStopped?: boolean;
  /** Only for a filter with a key: all matches, whatever the other fields say. */
  search?: FindResult;
  warning?: ProxyText;
}

export interface Bar {
  fromMs: number;
  toMs: number;
  due: number;
  paused: number;
}

export interface Interval {
  fromMs: number;
  producedPerSecond: number;
  deliveredPerSecond: number;
  latenessP99Ms: number | null;
  oldestLateMs: number;
}

export interface AuditEntry {
  at: string;
  who: string;
  client?: string;
  request: string;
  body?: string;
  status: number;
  forwarded?: boolean;
  proxy?: string;
}

export type Messages = Merged & { messages: Message[]; next?: string | null; more?: boolean };
export type Changed = Merged & { messages: ChangeResult[]; complete: boolean };
export interface OverrideSet extends Merged {
  warning?: ProxyText;
  redriven?: number;
  /** The pause in force ends later than requested. A series has it in `paused`, and a topic in the other fields. */
  kept?: boolean;
  paused?: SeriesPause | null;
  pausedUntil?: string;
  by?: string;
  reason?: string;
}

/** The response of each GET, by its path below /api/v1. */
export interface Responses {
  access: Access;
  activity: Merged & { stepMs: number; intervals: Interval[] };
  brokers: Merged & { brokers: Broker[] };
  changes: Merged & { changes: AuditEntry[] };
  consumption: Merged & { deliveries: DeliveryReport[] };
  expired: Merged & { topics: ExpiredTopic[]; unreadable: number };
  forecast: Merged & { bars: Bar[]; fastestPerSecond: number; later: number };
  journal: Merged & { journals: Journal[] };
  peers: Merged & { peers: Peer[]; local?: ProxyHealth };
  search: FindResult;
  selection: SearchStep;
  status: Status;
  timers: Messages;
  topics: Merged & { topics: Topic[] };
  undo: Merged & { cancels: SavedCancel[] };
}

/** One page of the console. */
export type View = Section[];

export interface Section {
  element: Node;
  refresh(): void;
}
