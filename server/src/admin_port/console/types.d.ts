// What the admin port answers, as far as the console uses it. Only the type checker reads this file.

/** A key, an owner or a name. It is hex digits if it is no UTF-8 text. */
export type Bytes = string | { hex: string };

export interface Access {
  signed_in: boolean;
  /** Why no secret of this kind can sign in. */
  reason?: string;
  user?: string;
  /** The console's commands that the user may not run. */
  denied?: string[];
}

export interface Member {
  id: number;
  addr: string;
  zone: string;
  role: string;
  voter: boolean;
  lost: boolean;
  lag: number | null;
  last_contact_ms: number | null;
  clients: number | null;
}

export interface Replica {
  role: string;
  applied_index: number;
  error: string | null;
  held_entry: number | null;
  held_command: string | null;
}

export interface Group {
  id: number;
  first_slot: number;
  last_slot: number;
  leader: number | null;
  quorum: boolean;
  voters: number[];
  learners: number[];
  replica: Replica | null;
}

export interface Timings {
  count: number;
  sum_ms: number;
}

export interface Syncs {
  sync_p50_ms: number | null;
  sync_p99_ms: number | null;
  timings: Timings;
}

export interface Election {
  /** When it took place, if `is_dated`. */
  unix_s: number;
  is_dated: boolean;
  leader: number;
  took_ms: number;
  is_lower_bound: boolean;
}

export interface Autopilot {
  state: "off" | "on" | "paused";
  waits_for: string[];
  actions: { unix_s: number; text: string }[];
}

export interface Raft extends Replica {
  id: number;
  term: number;
  leader: number | null;
  leader_addr: string | null;
  quorum: boolean;
  removed: boolean;
  members: Member[];
  groups: Group[] | null;
  crossings: [string, number][];
  differing_settings: { name: string; text: string }[];
  preferred_zone: string;
  preferred_zone_state: string | null;
  autopilot: Autopilot;
  elections: Election[];
  leader_changes_24h: number;
  log_entries: number;
  log_bytes: number | null;
  snapshot_bytes: number | null;
  log: Syncs | null;
  commits: Timings;
  forwards: Timings;
}

export interface Jobs {
  redelivery: string;
  inactive: boolean;
  covered_pops: number;
  uncovered_blocking_pops: number;
  unconfirmed: number;
  returned: number;
}

export interface Backup {
  url: string;
  age_s: number | null;
  branch: number | null;
  error: string | null;
}

export interface Status {
  version: string;
  port: number;
  time_ms: number;
  uptime_s: number;
  ready: boolean;
  reason: string | null;
  replica_of: string | null;
  replica_link: { up: boolean; failure: string | null } | null;
  read_only: boolean;
  write_error: string | null;
  clients: number;
  ops_per_s: number;
  memory: { used: number; counted: number; peak: number; rss: number; max: number };
  disk: { free: number; total: number } | null;
  refused: { count: number; last: { unix_ms: number; error: string } | null };
  locks: { quarantine_left_ms: number; waiting: number; granted: number; expired: number; broken: number };
  jobs: Jobs;
  journal: Syncs | null;
  backup: Backup | null;
  last_panic: string | null;
  deleted_files: string | null;
  wrong_clock: string | null;
  raft: Raft | null;
}

export interface BusyClient {
  node: number | null;
  /** A text, because JavaScript's numbers cannot hold every id. */
  id: string;
  addr: string;
  name: string;
  library: string;
  user: string;
  commands_per_s: number;
  bytes_in_per_s: number;
  bytes_out_per_s: number;
}

export interface BusyCommand {
  name: string;
  calls_per_s: number;
  us_per_s: number;
}

export interface Load {
  /** `null` unless the user may run CLIENT LIST. */
  clients: BusyClient[] | null;
  commands: BusyCommand[];
  missing_nodes: number[];
}

export interface Holder {
  owner: Bytes;
  token: number;
  pttl: number;
  permits: number;
  delay?: number;
  lease?: number;
  data?: Bytes;
  addr?: string;
  name?: Bytes;
  since?: number;
}

export interface Waiter {
  owner: Bytes;
  client: number;
  waited: number;
}

/** An element of LOCK.LIST, with where and when the page has read it. */
export interface Lock {
  key: Bytes;
  mode: string;
  limit?: number;
  holders: Holder[];
  remaining: number;
  delayed?: number;
  waiters: Waiter[];
  db: number;
  /** Why this user cannot break it; empty if nothing is known against that. */
  obstacle: string;
  /** By `performance.now()`. */
  readAt: number;
  /** The same moment in the server's Unix time. */
  serverTimeMs: number;
}

export type BreakOutcome = "broken" | "partly" | "free" | "taken" | "delayed";

export interface LockEvent {
  unix_ms: number;
  db: number;
  key: Bytes;
  event: string;
}

export interface Feed {
  name: Bytes;
  prefix: Bytes;
  db: number;
  length: number;
  maxlen: number;
  "last-seq": number;
  groups: { name: Bytes; lag: number | null; pending: number; gap: boolean }[];
}

export interface Verdict {
  level: "good" | "warn" | "bad";
  text: string;
}
