// The types of everbell.js. Those of records are in schemas.d.ts.
import type * as schemas from './schemas.js'

export type * from './schemas.js'
/** @deprecated Use EditGapOut. */
export type SeamOut = schemas.EditGapOut
/** @deprecated Use SlotOutcomeOut. */
export type SlotToldOut = schemas.SlotOutcomeOut

export interface Options {
  /** Default: EVERBELL_SERVER, or http://127.0.0.1:9091. */
  url?: string
  /** Default: EVERBELL_API_KEY and EVERBELL_API_SECRET. */
  apiKey?: string
  apiSecret?: string
  /** Time limit of each attempt. Default: 30,000. */
  timeoutMs?: number
  /** How many times a request is retried after a broken connection, 429 or 503. Default: 4. */
  retries?: number
  fetch?: typeof fetch
  /** Receives each warning about a request that succeeded, such as that a new job will never run. */
  onNote?: (note: string) => void
}

/** The ETag, for `ifMatch`; '' for projects in lists. */
export interface Tagged { readonly etag: string }
export type Job = schemas.JobOut & Tagged
export type Project = schemas.ProjectOut & Tagged
export type NewJob = schemas.JobIn | schemas.OlderJobIn

/** An id, a uuid, a name, or the record. */
export type JobRef = number | string | schemas.JobOut
export type ProjectRef = number | string | schemas.ProjectOut
export type RunRef = string | schemas.RunOut
export type Key = number | string | { id: number | string }
type Words = string | readonly string[]
type Instant = string | Date

export interface InProject { project?: ProjectRef }
export interface IfMatch { ifMatch?: string }
export interface Repeatable { idempotencyKey?: string }
export interface Slice { limit?: number, cursor?: string, offset?: number }

export interface Page<T> {
  items: T[]
  limit: number
  offset?: number
  total?: number
  next?: string | null
}

/** Fetched page by page while it is read: `for await (const item of list)`. */
export interface Pages<T> extends AsyncIterable<T> {
  first (): Promise<Page<T>>
  pages (): AsyncGenerator<Page<T>>
}

/** A piece of output; `id` is the position after it: `follow(run, { after: id })`. */
export interface OutputEvent {
  type: 'output'
  id: string
  attempt: number
  offset: number
  stream: string
  text: string
  /** Why the log stops at this point; such a piece has no text. */
  note?: string
}
export interface EndEvent { type: 'end', run: schemas.RunOut }

export interface Projects {
  create (body: schemas.ProjectIn, options?: Repeatable): Promise<Project>
  list (query?: Slice): Pages<Project>
  get (project: ProjectRef): Promise<Project>
  replace (project: ProjectRef, body: schemas.ProjectIn, options?: IfMatch): Promise<Project>
  change (project: ProjectRef, body: schemas.ProjectPatch, options?: IfMatch): Promise<Project>
  delete (project: ProjectRef, options?: IfMatch): Promise<void>
  /** The private hosts that the project's own keys may call. */
  hosts (project: ProjectRef): Promise<schemas.HostsOut>
  changeHosts (project: ProjectRef, body: schemas.HostsIn): Promise<schemas.HostsOut>
  /** The secret that signs the project's callbacks. */
  secret (project: ProjectRef): Promise<schemas.SigningSecretOut>
  /** The old secret signs too, for `grace` seconds (default: a day). */
  rotateSecret (project: ProjectRef, body?: schemas.RotateIn): Promise<schemas.SigningSecretOut>
}

export interface Credentials {
  /** Only this response contains the secret. */
  create (body?: schemas.CredentialIn): Promise<schemas.CredentialOut>
  list (query?: Slice): Pages<schemas.CredentialOut>
  get (credential: Key): Promise<schemas.CredentialOut>
  change (credential: Key, body: schemas.CredentialPatch): Promise<schemas.CredentialOut>
  revoke (credential: Key, query?: { made_keys?: 'revoke' | 'keep' }): Promise<void>
  rotate (credential: Key, body?: schemas.RotateIn): Promise<schemas.CredentialOut>
}

export interface Sessions {
  /** A link that signs in to the dashboard once, with the rights of this client's key. */
  link (): Promise<schemas.SignInLinkOut>
  list (query?: Slice): Pages<schemas.SessionOut>
  revoke (session: Key): Promise<void>
}

export interface People {
  /** `link` of the result lets the person choose a password. */
  invite (person: schemas.PersonIn): Promise<schemas.PersonOut>
  list (query?: Slice): Pages<schemas.PersonOut>
  change (person: Key, change: schemas.PersonPatch): Promise<schemas.PersonOut>
  reset (person: Key): Promise<schemas.PersonOut>
  remove (person: Key, query?: { made_keys?: 'revoke' | 'keep' }): Promise<void>
}

export interface JobFilter extends InProject {
  search?: string
  tag?: string
  kind?: string
  run_on?: string
  owner?: string
  uses_limit?: string
  without_copies?: boolean
}
/** The names of fields that are only read on request. */
export interface Include { include?: Words }

export interface Jobs {
  create (body: NewJob, options?: Repeatable): Promise<Job>
  create (body: readonly NewJob[], options?: Repeatable): Promise<Job[]>
  apply (body: schemas.ApplyIn): Promise<schemas.PlanOut>
  list (query?: Slice & JobFilter & Include & {
    name?: string, enabled?: boolean, parked?: boolean, failing?: boolean,
    notifies?: boolean,
    refers_to?: Key,
    finished?: boolean, finished_before?: Instant,
    text?: string, running?: boolean, held?: boolean, last_state?: string, copy_of?: number, without_alerts?: boolean,
    order?: 'id' | 'name' | 'next' | 'attention'
  }): Pages<Job>
  count (query?: JobFilter): Promise<schemas.JobCountsOut>
  get (job: JobRef, options?: InProject & Include): Promise<Job>
  /** You can send back a job that you have read. */
  replace (job: JobRef, body: NewJob | schemas.JobOut, options?: InProject & IfMatch): Promise<Job>
  change (job: JobRef, body: schemas.JobPatch, options?: InProject & IfMatch): Promise<Job>
  /** `keep: true` keeps the definition for seven days; `keep: false` also erases that of a job that is already deleted. */
  delete (job: JobRef, options?: InProject & IfMatch & { keep?: boolean }): Promise<void>
  /** The deleted jobs that are kept for `undelete`, newest first. */
  listDeleted (query?: Slice & InProject): Pages<schemas.KeptJobOut>
  /** Brings back a deleted job, by its name or former id, as a new, disabled job. */
  undelete (job: JobRef, options?: InProject): Promise<Job>
  /** Deletes all jobs of `list({ finished: true })` that no other job starts or needs. */
  deleteFinished (query?: InProject & {
    search?: string, tag?: string, finished_before?: Instant
  }): Promise<schemas.DeletedJobsOut>
  enable (job: JobRef, options?: InProject & IfMatch): Promise<Job>
  disable (job: JobRef, options?: InProject & IfMatch): Promise<Job>
  resolve (job: JobRef, options?: InProject & IfMatch): Promise<Job>
  /** Like `runs.markDone`, for a scheduled time that may have no run of its own. */
  markDone (job: JobRef, options: InProject & schemas.SlotDoneIn): Promise<schemas.RunOut>
  skipNext (job: JobRef, options?: InProject & IfMatch & schemas.SkipIn): Promise<schemas.SkippedOut>
  unskip (job: JobRef, options?: InProject & IfMatch & schemas.UnskipIn): Promise<schemas.UnskippedOut>
  runInstead (job: JobRef, options?: InProject & IfMatch & schemas.InsteadIn): Promise<schemas.SkippedOut>
  hold (job: JobRef, options?: InProject & schemas.JobHoldIn): Promise<schemas.HoldOut>
  next (job: JobRef, options?: InProject & { n?: number }): Promise<schemas.SlotOut[]>
  why (job: JobRef, options?: InProject & { at?: Instant }): Promise<schemas.WhyOut>
  /** Runs the slots from `from` to `to` that have no successful run; `dry_run` only returns them. */
  backfill (job: JobRef, options: InProject & schemas.BackfillIn): Promise<schemas.BackfillOut>
  /** Cancel the unfinished backfills that include a job, with the runs of their other jobs. */
  cancelBackfill (job: JobRef, options?: InProject & schemas.BackfillCancelIn): Promise<schemas.BackfillCancelOut>
  /** Simulate an outage: `down` has local times on the day `date`, such as '02:00-05:00'.
   * Without `down`, the response has the `quiet` windows. */
  simulate (query?: InProject & {
    down?: string, date?: string, zone?: string, job?: JobRef, takes?: number,
    limit?: number, cursor?: number | string
  }): Promise<schemas.SimulateOut>
  run (job: JobRef, options?: InProject & Repeatable & schemas.RunNow): Promise<schemas.RunOut>
  /** Cancels the run that was requested with this key, and dismisses its failure. */
  cancelKey (job: JobRef, key: string, options?: InProject): Promise<schemas.RunOut>
  /** Does that for all keys with this prefix, in as many requests as it takes. */
  cancelPrefix (job: JobRef, prefix: string, options?: InProject): Promise<schemas.CancelledKeysOut>
  /** Each job succeeds or fails alone, so check the `error` of each result. */
  runMany (jobs: readonly JobRef[], options?: { reason?: string }): Promise<schemas.BatchResultOut[]>
  changeMany (
    action: schemas.ChangeManyIn['action'], jobs: readonly JobRef[], options?: schemas.JobHoldIn
  ): Promise<schemas.BatchResultOut[]>
  versions (job: JobRef, options?: InProject & { limit?: number, actions?: boolean, cursor?: number }): Promise<schemas.VersionOut[]>
  /** Brings back the name, schedule and policies of a version; `with_action`: its action, check and data too. */
  restore (job: JobRef, version: number, options?: InProject & IfMatch & { with_action?: boolean }): Promise<Job>
  eraseActions (job: JobRef, options?: InProject): Promise<void>
  /** The alerts that cover a job, with their last deliveries; for an alert, itself. */
  alerts (job: JobRef, options?: InProject): Promise<schemas.AlertOut[]>
  /** Converts a crontab to `jobs` that you can pass to `create`. Nothing is stored. */
  fromCrontab (body: schemas.CrontabIn): Promise<schemas.CrontabOut>
}

export interface Runs {
  list (query?: InProject & {
    job?: JobRef, state?: Words, trigger?: Words, from?: Instant, to?: Instant, node?: string,
    running_at?: Date | string, waiting?: boolean, copies?: boolean, key?: string,
    late?: boolean, parent?: string, grep?: string, without_alerts?: boolean, include?: Words,
    future?: boolean, limit?: number, cursor?: string
  }): Pages<schemas.RunOut>
  get (run: RunRef, query?: { downstream?: boolean }): Promise<schemas.RunOut>
  /** An attempt's output so far (default: the last attempt). */
  output (run: RunRef, options?: { attempt?: number, offset?: number }): Promise<string>
  /** The last lines of output with their times; `before` is a line's `offset`. */
  lines (run: RunRef, options?: { attempt?: number, before?: number, limit?: number }): Promise<schemas.LinesOut>
  /** The output of all attempts, live, then the end. Reconnects automatically. */
  follow (run: RunRef, options?: { attempt?: number, after?: string }): AsyncGenerator<OutputEvent | EndEvent>
  /** Returns the run when it has ended. Throws WaitTimeout after `timeoutMs`. */
  wait (run: RunRef, options?: { timeoutMs?: number }): Promise<schemas.RunOut>
  /** If the response's `next` is set, there is more: repeat the call with it as `cursor`. */
  verify (query?: InProject & {
    job?: JobRef, from?: Instant, to?: Instant, cursor?: string
  }): Promise<schemas.VerifyOut>
  cancel (run: RunRef): Promise<schemas.RunOut>
  /** Work that is done or under way is refused, unless `repeat` is set. */
  retry (run: RunRef, body?: schemas.RunRetryIn): Promise<schemas.RunOut>
  /** Records that a scheduled run's work was done by hand. The jobs that need it continue. */
  markDone (run: RunRef, body?: schemas.RunDoneIn): Promise<schemas.RunOut>
}

export type FailedQuery = InProject & { job?: JobRef, from?: Instant, to?: Instant }
export interface FailedProgress { onProgress?: (soFar: schemas.FailedChangeOut) => void }

/** Changes continue to the last page, and return the sum of all pages. */
export interface Failed {
  /** `include` adds the slots that jobs owe. A page can then be empty although another follows. */
  list (query?: FailedQuery & { include?: Array<'scheduled'>, limit?: number, cursor?: string }): Pages<schemas.FailedWorkOut>
  count (query?: FailedQuery): Promise<schemas.FailedCountOut>
  /** Work that is done or under way isn't sent again. */
  retry (body?: schemas.FailedRetryIn, options?: FailedProgress): Promise<schemas.FailedChangeOut>
  dismiss (body?: schemas.FailedDismissIn, options?: FailedProgress): Promise<schemas.FailedChangeOut>
  /** Lists work that failed before version 1.3. */
  scan (body?: schemas.FailedScanIn, options?: FailedProgress): Promise<schemas.FailedChangeOut>
}

export interface Holds {
  create (body: schemas.HoldIn): Promise<schemas.HoldOut>
  /** All active holds, or all `planned` ones; or those that pause a `job`, or else all jobs of a `project`. */
  list (query?: InProject & { job?: JobRef, planned?: boolean }): Pages<schemas.HoldOut>
  get (hold: Key): Promise<schemas.HoldEffectOut>
  /** By default, each job catches up as after an outage. A planned hold is cancelled. */
  release (hold: Key, body?: schemas.ReleaseIn): Promise<schemas.HoldOut>
}

export interface Limits {
  list (query?: Slice & InProject): Pages<schemas.LimitOut>
  get (name: string, options?: InProject): Promise<schemas.LimitOut>
  set (name: string, body: schemas.LimitIn, options?: InProject): Promise<schemas.LimitOut>
  delete (name: string, options?: InProject): Promise<void>
}

export interface Secrets {
  list (query?: Slice & InProject & Include): Pages<schemas.SecretOut>
  get (name: string, options?: InProject): Promise<schemas.SecretOut>
  set (name: string, body: schemas.SecretIn, options?: InProject): Promise<schemas.SecretOut>
  rotate (name: string, body: schemas.NewValueIn, options?: InProject): Promise<schemas.SecretOut>
  /** Fails with Conflict if jobs use the secret, unless `force` is set. */
  delete (name: string, options?: InProject & { force?: boolean }): Promise<null>
}

export interface Schedules {
  preview (body: schemas.PreviewIn): Promise<schemas.PreviewOut>
}

export interface Agents {
  /** Only this response contains the token. */
  add (body: schemas.AgentIn): Promise<schemas.AgentOut>
  list (query?: Slice): Pages<schemas.AgentOut>
  remove (name: string): Promise<void>
}

export interface Nodes {
  list (): Pages<schemas.NodeOut>
  drain (id: string, body?: schemas.DrainIn): Promise<schemas.NodeOut>
  resume (id: string): Promise<schemas.NodeOut>
  remove (id: string): Promise<void>
  cluster (): Promise<schemas.ClusterOut>
}

export interface Overview {
  status (): Promise<schemas.StatusOut>
  doctor (): Promise<schemas.DiagnosisOut[]>
  settings (): Promise<schemas.SettingOut[]>
  totals (query?: { period?: 'hour' | 'day' | 'week' | 'month' }): Promise<schemas.TotalsOut>
  /** Compare each job's runs in a period (default: the last week) with the period before. */
  report (query?: InProject & {
    from?: Date | string, to?: Date | string, top?: number,
    order?: 'cpu' | 'memory' | 'duration' | 'slower' | 'failures' | 'runs' | 'name'
  }): Promise<schemas.ReportOut>
  /** The slots of each job, merged by `step` seconds. */
  ledger (query?: Slice & InProject & {
    jobs?: readonly number[], from?: Instant, to?: Instant, step?: number
  }): Pages<schemas.LedgerRowOut>
  slots (query?: { from?: Instant, to?: Instant, step?: number }): Promise<schemas.OutlookOut>
  /** The first `n` slots and future runs of a period (default: the next day). */
  nextRuns (query?: { job?: number | string, project?: number | string, from?: Instant, to?: Instant, n?: number, retries?: boolean }): Promise<schemas.NextRunsOut>
  /** After an error, call it again: the first event says that anything may have changed. */
  events (query?: { limit?: number }): AsyncGenerator<schemas.ChangedOut>
}

export interface Audit {
  list (query?: {
    who?: string, kind?: string, target?: number | string, limit?: number, cursor?: number | string
  }): Pages<schemas.AuditOut>
}

export interface Health {
  live (): Promise<schemas.Health>
  ready (): Promise<schemas.Health>
  openapi (): Promise<Record<string, any>>
}

/** A connection to a server. */
export class Everbell {
  constructor (options?: Options)
  readonly url: string
  readonly projects: Projects
  readonly credentials: Credentials
  readonly people: People
  readonly sessions: Sessions
  readonly jobs: Jobs
  readonly runs: Runs
  readonly failed: Failed
  readonly holds: Holds
  readonly limits: Limits
  readonly secrets: Secrets
  readonly schedules: Schedules
  readonly nodes: Nodes
  readonly agents: Agents
  readonly overview: Overview
  readonly audit: Audit
  readonly health: Health
}
export default Everbell

export const FINAL_STATES: ReadonlySet<string>
export const OPERATIONS: Readonly<Record<string, readonly string[]>>

export class EverbellError extends Error { readonly hint: string }

/** An error of the server: `status` and `code` are for programs, the rest for people. */
export class ApiError extends EverbellError {
  readonly status: number
  readonly code: string
  readonly problem: schemas.Problem
  readonly fields: readonly schemas.ProblemField[]
  readonly suggestions: readonly string[]
  readonly requestId: string
  readonly retryAfterMs?: number
  /** JSON pointers of the invalid fields, or the URL if there are none. */
  get where (): string[]
}
export class BadRequest extends ApiError {}
export class Unauthenticated extends ApiError {}
export class Forbidden extends ApiError {}
export class NotFound extends ApiError {}
export class Conflict extends ApiError {}
export class VersionMismatch extends ApiError {}
export class TooLarge extends ApiError {}
export class Invalid extends ApiError {}
export class InvalidSchedule extends Invalid {
  get position (): number | undefined
  get text (): string | undefined
}
export class RateLimited extends ApiError {}
export class ServerFailed extends ApiError {}
/** No connection could be made. Nothing was sent, unless the error is also an AnswerLost. */
export class Unreachable extends EverbellError {}
/**
 * The request was sent, but its response was lost, so it may have been done.
 * Test for this class first, with `instanceof`: the error may also be an Unreachable or an ApiError.
 */
export class AnswerLost extends EverbellError {}
/** Not a response from this API. */
export class AnswerUnreadable extends EverbellError {}
/** The run did not end in time; it continues. */
export class WaitTimeout extends EverbellError {}
