// Everbell from JavaScript: one class, no dependencies, Node 18 or newer.
// Types and meanings: everbell.d.ts. What it covers is checked against docs/reference/openapi.json.

import { randomUUID } from 'node:crypto'

const PREFIX = '/api/v1'
const DEFAULT_URL = 'http://127.0.0.1:9091'
const RETRY_STATUS = new Set([429, 502, 503, 504])
const TRANSIENT = new Set(['store_unavailable', 'store_error', 'store_conflict', 'not_ready'])
const UNKNOWN_AUTHORITY = new Set([
  'DEPTH_ZERO_SELF_SIGNED_CERT', 'SELF_SIGNED_CERT_IN_CHAIN', 'UNABLE_TO_GET_ISSUER_CERT',
  'UNABLE_TO_GET_ISSUER_CERT_LOCALLY', 'UNABLE_TO_VERIFY_LEAF_SIGNATURE'
])
const NEVER_SENT = new Set([
  'ECONNREFUSED', 'ENOTFOUND', 'EAI_AGAIN', 'EHOSTUNREACH', 'ENETUNREACH', 'UND_ERR_CONNECT_TIMEOUT',
  'CERT_HAS_EXPIRED', 'ERR_TLS_CERT_ALTNAME_INVALID', 'ERR_SSL_WRONG_VERSION_NUMBER',
  ...UNKNOWN_AUTHORITY
])
const LONGEST_RETRY_AFTER_MS = 60_000
// The server sends something at least every 15 s, so the connection is dead after this time.
const STREAM_SILENCE_MS = 45_000

export const FINAL_STATES = new Set([
  'succeeded', 'failed', 'timed_out', 'cancelled', 'lost', 'missed', 'skipped'
])

// Operation: [method, path, repeat]. After a lost response, a request is repeated if it only reads
// (`again`) or has an Idempotency-Key (`key`; `state` if retries are on), and otherwise `never`.
// Generated from everbell/client/operations.py by scripts/gen_js_types.py; change that instead.
export const OPERATIONS = {
  projects_create: ['POST', '/projects', 'key'],
  projects_list: ['GET', '/projects', 'again'],
  projects_get: ['GET', '/projects/{id}', 'again'],
  projects_replace: ['PUT', '/projects/{id}', 'state'],
  projects_change: ['PATCH', '/projects/{id}', 'state'],
  projects_hosts: ['GET', '/projects/{id}/hosts', 'again'],
  projects_change_hosts: ['PATCH', '/projects/{id}/hosts', 'state'],
  projects_secret: ['GET', '/projects/{id}/signing-secret', 'again'],
  projects_rotate_secret: ['POST', '/projects/{id}/signing-secret/rotate', 'never'],
  projects_delete: ['DELETE', '/projects/{id}', 'state'],
  credentials_create: ['POST', '/credentials', 'never'],
  credentials_list: ['GET', '/credentials', 'again'],
  credentials_get: ['GET', '/credentials/{id}', 'again'],
  credentials_change: ['PATCH', '/credentials/{id}', 'state'],
  credentials_revoke: ['DELETE', '/credentials/{id}', 'state'],
  credentials_rotate: ['POST', '/credentials/{id}/rotate', 'never'],
  sessions_link: ['POST', '/sign-in-links', 'never'],
  sessions_list: ['GET', '/sessions', 'again'],
  sessions_revoke: ['DELETE', '/sessions/{id}', 'state'],
  people_invite: ['POST', '/people', 'never'],
  people_list: ['GET', '/people', 'again'],
  people_change: ['PATCH', '/people/{id}', 'state'],
  people_reset: ['POST', '/people/{id}/reset', 'never'],
  people_remove: ['DELETE', '/people/{id}', 'state'],
  jobs_create: ['POST', '/jobs', 'key'],
  jobs_apply: ['POST', '/apply', 'state'],
  jobs_list: ['GET', '/jobs', 'again'],
  jobs_get: ['GET', '/jobs/{id}', 'again'],
  jobs_replace: ['PUT', '/jobs/{id}', 'state'],
  jobs_change: ['PATCH', '/jobs/{id}', 'state'],
  jobs_delete: ['DELETE', '/jobs/{id}', 'state'],
  jobs_list_deleted: ['GET', '/deleted-jobs', 'again'],
  jobs_undelete: ['POST', '/jobs/{id}/undelete', 'never'],
  jobs_enable: ['POST', '/jobs/{id}/enable', 'state'],
  jobs_disable: ['POST', '/jobs/{id}/disable', 'state'],
  jobs_resolve: ['POST', '/jobs/{id}/resolve', 'state'],
  jobs_mark_done: ['POST', '/jobs/{id}/mark-done', 'state'],
  jobs_unskip: ['POST', '/jobs/{id}/unskip', 'never'],
  jobs_skip_next: ['POST', '/jobs/{id}/skip-next', 'never'],
  jobs_run_instead: ['POST', '/jobs/{id}/run-instead', 'never'],
  jobs_hold: ['POST', '/jobs/{id}/hold', 'never'],
  jobs_next: ['GET', '/jobs/{id}/next', 'again'],
  jobs_why: ['GET', '/jobs/{id}/why', 'again'],
  jobs_backfill: ['POST', '/jobs/{id}/backfill', 'never'],
  jobs_cancel_backfill: ['POST', '/jobs/{id}/backfill/cancel', 'never'],
  jobs_run: ['POST', '/jobs/{id}/runs', 'key'],
  jobs_cancel_key: ['POST', '/jobs/{id}/cancel-key', 'never'],
  jobs_cancel_prefix: ['POST', '/jobs/{id}/cancel-prefix', 'never'],
  runs_list: ['GET', '/runs', 'again'],
  runs_get: ['GET', '/runs/{id}', 'again'],
  runs_output: ['GET', '/runs/{id}/output', 'again'],
  runs_cancel: ['POST', '/runs/{id}/cancel', 'state'],
  runs_mark_done: ['POST', '/runs/{id}/mark-done', 'state'],
  runs_retry: ['POST', '/runs/{id}/retry', 'never'],
  failed_list: ['GET', '/failed-work', 'again'],
  failed_count: ['GET', '/failed-work/count', 'again'],
  failed_retry: ['POST', '/failed-work/retry', 'never'],
  failed_dismiss: ['POST', '/failed-work/dismiss', 'state'],
  failed_scan: ['POST', '/failed-work/scan', 'state'],
  verify: ['GET', '/verify', 'again'],
  holds_create: ['POST', '/holds', 'never'],
  holds_list: ['GET', '/holds', 'again'],
  holds_release: ['POST', '/holds/{id}/release', 'never'],
  limits_list: ['GET', '/limits', 'again'],
  limits_get: ['GET', '/limits/{id}', 'again'],
  limits_set: ['PUT', '/limits/{id}', 'state'],
  limits_delete: ['DELETE', '/limits/{id}', 'state'],
  secrets_list: ['GET', '/secrets', 'again'],
  secrets_get: ['GET', '/secrets/{id}', 'again'],
  secrets_set: ['PUT', '/secrets/{id}', 'state'],
  secrets_rotate: ['POST', '/secrets/{id}/rotate', 'state'],
  secrets_delete: ['DELETE', '/secrets/{id}', 'state'],
  simulate: ['GET', '/simulate', 'again'],
  schedules_preview: ['POST', '/schedules/preview', 'again'],
  nodes_list: ['GET', '/nodes', 'again'],
  nodes_drain: ['POST', '/nodes/{id}/drain', 'state'],
  nodes_resume: ['POST', '/nodes/{id}/resume', 'state'],
  nodes_remove: ['DELETE', '/nodes/{id}', 'state'],
  agents_add: ['POST', '/agents', 'never'],
  agents_list: ['GET', '/agents', 'again'],
  agents_remove: ['DELETE', '/agents/{id}', 'state'],
  cluster_get: ['GET', '/cluster', 'again'],
  status_get: ['GET', '/status', 'again'],
  doctor: ['GET', '/doctor', 'again'],
  settings_list: ['GET', '/settings', 'again'],
  report: ['GET', '/report', 'again'],
  totals: ['GET', '/totals', 'again'],
  ledger: ['GET', '/ledger', 'again'],
  slots: ['GET', '/slots', 'again'],
  next_runs: ['GET', '/next-runs', 'again'],
  events: ['GET', '/events', 'again'],
  jobs_count: ['GET', '/job-counts', 'again'],
  jobs_versions: ['GET', '/jobs/{id}/versions', 'again'],
  jobs_erase_actions: ['DELETE', '/jobs/{id}/earlier-actions', 'state'],
  jobs_restore: ['POST', '/jobs/{id}/restore', 'never'],
  jobs_alerts: ['GET', '/jobs/{id}/alerts', 'again'],
  jobs_run_many: ['POST', '/batch/runs', 'never'],
  jobs_delete_finished: ['DELETE', '/finished-jobs', 'state'],
  jobs_change_many: ['POST', '/batch/changes', 'never'],
  crontabs_preview: ['POST', '/crontabs/preview', 'again'],
  runs_lines: ['GET', '/runs/{id}/lines', 'again'],
  holds_get: ['GET', '/holds/{id}', 'again'],
  audit_list: ['GET', '/audit', 'again'],
  health_live: ['GET', '/healthz', 'again'],
  health_ready: ['GET', '/readyz', 'again'],
  openapi: ['GET', '/openapi.json', 'again']
}

// --- errors --------------------------------------------------------------------------------------

const errorsAfterLostResponse = new WeakSet()

export class EverbellError extends Error {
  constructor (message, hint = '', options = undefined) {
    super(hint ? `${message}\nhint: ${hint}` : message, options)
    this.name = new.target.name
    this.hint = hint
  }
}

/** An error of the server: status, code, problem, fields, requestId, retryAfterMs. */
export class ApiError extends EverbellError {
  constructor (status, problem, retryAfterMs) {
    super(problem.detail || problem.title || `the server answered ${status}`, problem.hint)
    this.status = status
    this.code = problem.code || ''
    this.problem = problem
    this.fields = problem.errors || []
    this.suggestions = problem.suggestions || []
    this.requestId = problem.request_id || ''
    this.retryAfterMs = retryAfterMs
  }

  /** JSON pointers of the invalid fields, or the URL if there are none. */
  get where () {
    return this.fields.length ? this.fields.map(one => one.pointer) : [this.problem.instance || '']
  }
}

export class BadRequest extends ApiError {}
export class Unauthenticated extends ApiError {}
export class Forbidden extends ApiError {}
export class NotFound extends ApiError {}
export class Conflict extends ApiError {}
export class VersionMismatch extends ApiError {}
export class TooLarge extends ApiError {}
export class Invalid extends ApiError {}
/** Invalid schedule, with position and text. */
export class InvalidSchedule extends Invalid {
  get position () { return this.problem.position }
  get text () { return this.problem.text }
}
export class RateLimited extends ApiError {}
export class ServerFailed extends ApiError {}
/** No connection could be made. Nothing was sent, unless the error is also an AnswerLost. */
export class Unreachable extends EverbellError {}
/**
 * The request was sent, but its response was lost, so it may have been done.
 * Test for this class first, with `instanceof`: the error may also be an Unreachable or an ApiError.
 */
export class AnswerLost extends EverbellError {
  // A class has only one parent, so errors of other classes join this class through a set.
  static [Symbol.hasInstance] (error) {
    if (this === AnswerLost && errorsAfterLostResponse.has(error)) return true
    return super[Symbol.hasInstance](error)
  }
}
/** Not a response from this API. */
export class AnswerUnreadable extends EverbellError {}
/** The run did not end in time; it continues. */
export class WaitTimeout extends EverbellError {}

const BY_STATUS = {
  400: BadRequest, 401: Unauthenticated, 403: Forbidden, 404: NotFound, 409: Conflict,
  412: VersionMismatch, 413: TooLarge, 422: Invalid, 429: RateLimited
}

function apiError (status, problem, retryAfterMs) {
  let Kind = BY_STATUS[status] || (status >= 500 ? ServerFailed : ApiError)
  if (problem.code === 'invalid_schedule') Kind = InvalidSchedule
  return new Kind(status, problem, retryAfterMs)
}

/** Return an error that is an AnswerLost, and has the class `Kind` and the fields of `error`. */
function asAnswerLost (error, Kind = error.constructor) {
  const reason = error.hint ? error.message.replace(`\nhint: ${error.hint}`, '') : error.message
  const message = `a response was lost, so the request may have been done: ${reason}`
  // The hint of `error` assumes that nothing was done.
  const hint = 'check whether the request took effect'
  const lostError = Reflect.construct(EverbellError, [message, hint, { cause: error }], Kind)
  Object.assign(lostError, error, { hint, name: Kind.name })
  errorsAfterLostResponse.add(lostError)
  return lostError
}

async function refusal (answer) {
  let problem = {}
  try { problem = JSON.parse(await answer.text()) } catch { /* not a response from this API */ }
  if (!problem || typeof problem !== 'object' || !problem.code) {
    const detail = `the server answered ${answer.status}, not in this API's format`
    problem = { detail, hint: 'is this an Everbell server?' }
  }
  return apiError(answer.status, problem, retryAfter(answer.headers))
}

function retryAfter (headers) {
  const text = headers.get('retry-after')
  if (!text) return undefined
  if (/^\d{1,9}(\.\d+)?$/.test(text.trim())) return Number(text) * 1000
  const pause = Date.parse(text) - Date.parse(headers.get('date') || '')
  return Number.isNaN(pause) ? undefined : Math.max(0, pause)
}

// --- requests ------------------------------------------------------------------------------------

const sleep = ms => new Promise(resolve => setTimeout(resolve, ms))

/** Return an id, uuid or name, or the id of a record. */
const keyOf = it => it !== null && typeof it === 'object' ? it.id : it

/** An error event has only a code. Those that aren't listed are failures of the server. */
const EVENT_STATUSES = { unauthenticated: 401, forbidden: 403, not_found: 404 }

function segment (key) {
  const text = String(keyOf(key) ?? '')
  // These change the path even if they are escaped.
  if (['', '.', '..'].includes(text) || text.includes('/')) {
    throw new TypeError(`the name ${JSON.stringify(text)} can't be part of an address; use the id`)
  }
  return encodeURIComponent(text)
}

function queryOf (given) {
  const query = new URLSearchParams()
  for (const [name, value] of Object.entries(given)) {
    if (value === undefined || value === null) continue
    if (value instanceof Date) query.set(name, value.toISOString())
    else query.set(name, Array.isArray(value) ? value.join(',') : String(keyOf(value)))
  }
  const text = String(query)
  return text && `?${text}`
}

/** Return the fields of a job that can be set, without their older names. */
function definition (job) {
  if (!job || typeof job !== 'object' || !('version' in job)) return job
  const { spec, startdate, callback_url: url, frequency, ...rest } = job
  return { ...rest, project: job.project_uuid }
}

/** Return how long to wait before retry `attempt`: at least `leastMs`, which the server requested. */
function pauseMs (attempt, leastMs) {
  const random = Math.random()
  if (leastMs !== undefined) return leastMs + random * 200
  return Math.min(10_000, 200 * 2 ** attempt) * (0.5 + random / 2)
}

class Core {
  constructor (options) {
    const env = globalThis.process?.env || {}
    const { url, timeoutMs = 30_000, retries = 4, fetch = globalThis.fetch } = options
    let { apiKey, apiSecret } = options
    const given = url || env.EVERBELL_SERVER || DEFAULT_URL
    const base = new URL(given.includes('://') ? given : `http://${given}`)
    // Key and secret from the environment are only used together, never with another key.
    if (!apiKey && !apiSecret) [apiKey, apiSecret] = [env.EVERBELL_API_KEY, env.EVERBELL_API_SECRET]
    if (!apiKey !== !apiSecret) throw new TypeError('a key and its secret belong together')
    const path = base.pathname.replace(/\/+$/, '')
    this.url = base.origin + (path.endsWith(PREFIX) ? path : path + PREFIX)
    this.timeoutMs = timeoutMs
    this.retries = retries
    this.fetch = fetch
    this.onNote = options.onNote
    // A function, so that printing the client does not show the secret.
    this.headers = () => apiKey ? { 'x-api-key': apiKey, 'x-secret-key': apiSecret } : {}
  }

  request (name, { id, query = {}, body, ifMatch, idempotencyKey, headers = {} } = {}) {
    const [method, path, repeat] = OPERATIONS[name]
    if (query.project) {
      // Beside a project, the server tries the id of a job as a name first.
      id = id?.uuid ?? id
      if (query.job?.uuid) query = { ...query, job: query.job.uuid }
    }
    const url = this.url + (path.includes('{id}') ? path.replace('{id}', segment(id)) : path) +
      queryOf(query)
    const sent = { accept: 'application/json', ...this.headers(), ...headers }
    if (body !== undefined) sent['content-type'] = 'application/json'
    if (ifMatch !== undefined && ifMatch !== null) {
      if (!ifMatch) throw new TypeError('ifMatch is empty: projects in lists have no etag, use get()')
      sent['if-match'] = ifMatch
    }
    const needsKey = repeat === 'key' || (repeat === 'state' && this.retries > 0)
    if (needsKey) sent['idempotency-key'] = idempotencyKey || randomUUID()
    // Redirects are not followed, because their target would receive the key.
    const init = { method, headers: sent, redirect: 'manual' }
    if (body !== undefined) init.body = JSON.stringify(body)
    return { url, init, repeat }
  }

  async once ({ url, init }, signal, read) {
    try {
      const answer = await this.fetch(url, { ...init, signal })
      return await read(answer)
    } catch (error) {
      if (error instanceof EverbellError) throw error
      throw this.connectionError(`${init.method} ${url}`, error)
    }
  }

  connectionError (what, error) {
    const cause = error.cause || error
    const codes = [cause.code, ...(cause.errors || []).map(one => one.code)]
    const why = cause.message || cause.code || String(error)
    // A host can also become unreachable on an open connection, after the request was sent.
    const wasConnected = ['read', 'write'].includes(cause.syscall)
    if (!wasConnected && codes.some(code => NEVER_SENT.has(code))) {
      const hint = UNKNOWN_AUTHORITY.has(cause.code)
        ? 'if your own authority signed the certificate, set NODE_EXTRA_CA_CERTS to its PEM file'
        : 'is the server running, and the url right?'
      return new Unreachable(`${what}: ${why}`, hint, { cause: error })
    }
    const working = error.name === 'TimeoutError' ? 'the server may still be working on it; ' : ''
    return new AnswerLost(`${what}: ${why}`, `${working}check whether the request took effect`, { cause: error })
  }

  /** Send a request, and repeat it if that is safe. Returns the result of `read`. */
  async send (name, options, read) {
    const request = this.request(name, options)
    const attempts = new Attempts(request.repeat)
    for (let attempt = 0; ; attempt++) {
      let asked
      try {
        return await this.once(request, AbortSignal.timeout(this.timeoutMs), async answer => {
          if (answer.status >= 200 && answer.status < 300) return read(answer)
          throw await refusal(answer)
        })
      } catch (error) {
        attempts.record(error)
        if (attempt >= this.retries || !attempts.mayRepeat(error)) throw attempts.finalError(error)
        asked = error.retryAfterMs
      }
      await sleep(pauseMs(attempt, asked))
    }
  }

  /** Return the whole response, after passing its notes to `onNote`. */
  async json (name, options) {
    const envelope = await this.envelope(name, options)
    // Outside `send`, which would take an error of `onNote` for a lost response and send again.
    for (const note of envelope?.notes ?? []) this.onNote?.(note)
    return envelope
  }

  async envelope (name, options) {
    return this.send(name, options, async answer => {
      const text = await answer.text()
      if (!text) {
        const note = answer.headers.get('x-everbell-note')
        return note ? { notes: [decodeURIComponent(note)] } : {}
      }
      try {
        const envelope = JSON.parse(text)
        if (name === 'openapi') return { data: envelope }
        if (envelope && 'data' in envelope) {
          for (const it of [envelope.data].flat()) tag(it, answer.headers.get('etag'))
          return envelope
        }
      } catch { /* reported below */ }
      throw new AnswerUnreadable("the response is not in this API's format",
        'is this an Everbell server?')
    })
  }

  async data (name, options) {
    return (await this.json(name, options))?.data
  }

  async * events (name, options, silenceMs = STREAM_SILENCE_MS) {
    const request = this.request(name, options)
    const stop = new AbortController()
    let timer = setTimeout(() => stop.abort(), silenceMs)
    try {
      const answer = await this.once(request, stop.signal, async answer => {
        if (answer.status !== 200) throw await refusal(answer)
        return answer
      })
      const decoder = new TextDecoder()
      const parser = new Events()
      const reader = answer.body.getReader()
      for (;;) {
        const { done, value } = await reader.read()
          .catch(error => { throw this.connectionError(request.url, error) })
        if (done) return
        clearTimeout(timer)
        timer = setTimeout(() => stop.abort(), silenceMs)
        yield * parser.feed(decoder.decode(value, { stream: true }))
      }
    } finally {
      clearTimeout(timer)
      stop.abort()
    }
  }
}

/** Add the ETag to a record as a hidden property; '' if it is unknown. */
function tag (it, etag) {
  if (!it || typeof it !== 'object') return
  const value = 'version' in it ? `"${it.version}"` : etag || ''
  Object.defineProperty(it, 'etag', { value })
}

/** The failed attempts of one request. `repeat` comes from the table of operations. */
class Attempts {
  #repeat
  #wasResponseLost = false

  constructor (repeat) { this.#repeat = repeat }

  /** Remember whether a failed attempt may have taken effect. */
  record (failure) {
    if (hidesOutcome(failure)) this.#wasResponseLost = true
  }

  /** Return whether another attempt after the recorded `failure` is safe and may help. */
  mayRepeat (failure) {
    if (this.#wasResponseLost && this.#repeat === 'never') return false
    if (!(failure instanceof ApiError)) return failure instanceof Unreachable || failure instanceof AnswerLost
    const retryAfterMs = failure.retryAfterMs || 0
    return RETRY_STATUS.has(failure.status) && retryAfterMs <= LONGEST_RETRY_AFTER_MS
  }

  /** Return the error to throw when the recorded `failure` is the last. */
  finalError (failure) {
    if (!this.#wasResponseLost) return failure
    if (failure instanceof VersionMismatch) {
      // The lost attempt may have changed the version. A program that handles VersionMismatch
      // by reading again would then make its change twice.
      return asAnswerLost(failure, AnswerLost)
    }
    // A read can't have caused the server's error, so that error is the whole truth.
    const isRefusedChange = failure instanceof ApiError && this.#repeat !== 'again'
    return failure instanceof Unreachable || isRefusedChange ? asAnswerLost(failure) : failure
  }
}

/** Return whether a response was lost: by this client, a proxy, or the server's database. */
function hidesOutcome (failure) {
  if (!(failure instanceof ApiError)) return failure instanceof AnswerLost
  // Without a code, the response comes from a proxy.
  if (failure.status === 503) return ['', 'store_unknown_outcome'].includes(failure.code)
  return [502, 504].includes(failure.status)
}

/** Parses server-sent events from chunks that may end anywhere. */
class Events {
  constructor () {
    this.rest = ''
    this.name = 'message'
    this.id = ''
    this.data = []
  }

  * feed (text) {
    const lines = (this.rest + text).split('\n')
    this.rest = lines.pop()
    for (const raw of lines) {
      const line = raw.endsWith('\r') ? raw.slice(0, -1) : raw
      if (line) {
        this.field(line)
      } else {
        if (this.data.length) yield { name: this.name, id: this.id, data: this.data.join('\n') }
        this.name = 'message'
        this.data = []
      }
    }
  }

  field (line) {
    const at = line.indexOf(':')
    const name = at < 0 ? line : line.slice(0, at)
    const value = at < 0 ? '' : line.slice(at + 1).replace(/^ /, '')
    if (name === 'event') this.name = value
    else if (name === 'data') this.data.push(value)
    else if (name === 'id') this.id = value
  }
}

/** A list that is fetched page by page while it is read: `for await (const item of list)`. */
class Pages {
  #core
  #name
  #query

  constructor (core, name, query = {}) {
    this.#core = core
    this.#name = name
    this.#query = query
  }

  async first () {
    const { data, page = {} } = await this.#core.json(this.#name, { query: this.#query })
    return { items: data, ...page }
  }

  async * pages () {
    let query = this.#query
    for (;;) {
      const page = await new Pages(this.#core, this.#name, query).first()
      yield page
      const offset = page.offset + page.items.length
      if (page.next) query = { ...query, cursor: page.next }
      else if (page.items.length && offset < page.total) query = { ...query, offset }
      else return
    }
  }

  async * [Symbol.asyncIterator] () {
    for await (const page of this.pages()) yield * page.items
  }
}

// --- operations ----------------------------------------------------------------------------------

class Group {
  #core
  constructor (core) { this.#core = core }
  get _core () { return this.#core }
  _data (name, options) { return this.#core.data(name, options) }
  _list (name, query) { return new Pages(this.#core, name, query) }
}

class Projects extends Group {
  create (body, { idempotencyKey } = {}) {
    return this._data('projects_create', { body, idempotencyKey })
  }

  list (query) { return this._list('projects_list', query) }
  get (id) { return this._data('projects_get', { id }) }
  replace (id, body, { ifMatch } = {}) { return this._data('projects_replace', { id, body, ifMatch }) }
  change (id, body, { ifMatch } = {}) { return this._data('projects_change', { id, body, ifMatch }) }
  delete (id, { ifMatch } = {}) { return this._data('projects_delete', { id, ifMatch }) }
  hosts (id) { return this._data('projects_hosts', { id }) }
  changeHosts (id, body) { return this._data('projects_change_hosts', { id, body }) }
  secret (id) { return this._data('projects_secret', { id }) }
  rotateSecret (id, body = {}) { return this._data('projects_rotate_secret', { id, body }) }
}

class Credentials extends Group {
  create (body = {}) { return this._data('credentials_create', { body }) }
  list (query) { return this._list('credentials_list', query) }
  get (id) { return this._data('credentials_get', { id }) }
  change (id, body) { return this._data('credentials_change', { id, body }) }
  revoke (id, query) { return this._data('credentials_revoke', { id, query }) }
  rotate (id, body = {}) { return this._data('credentials_rotate', { id, body }) }
}

class Sessions extends Group {
  link () { return this._data('sessions_link', {}) }
  list (query) { return this._list('sessions_list', query) }
  revoke (id) { return this._data('sessions_revoke', { id }) }
}

class People extends Group {
  invite (body) { return this._data('people_invite', { body }) }
  list (query) { return this._list('people_list', query) }
  change (id, body) { return this._data('people_change', { id, body }) }
  reset (id) { return this._data('people_reset', { id }) }
  remove (id, query) { return this._data('people_remove', { id, query }) }
}

class Jobs extends Group {
  create (body, { idempotencyKey } = {}) {
    return this._data('jobs_create', { body, idempotencyKey })
  }

  apply (body) { return this._data('jobs_apply', { body }) }
  list (query) { return this._list('jobs_list', query) }
  count (query) { return this._data('jobs_count', { query }) }
  get (id, { project, include } = {}) { return this._data('jobs_get', { id, query: { project, include } }) }

  replace (id, job, { project, ifMatch } = {}) {
    return this._data('jobs_replace', { id, query: { project }, body: definition(job), ifMatch })
  }

  change (id, body, { project, ifMatch } = {}) {
    return this._data('jobs_change', { id, query: { project }, body, ifMatch })
  }

  delete (id, { project, ifMatch, keep } = {}) {
    return this._data('jobs_delete', { id, query: { project, keep }, ifMatch })
  }

  listDeleted (query) { return this._list('jobs_list_deleted', query) }
  undelete (id, { project } = {}) { return this._data('jobs_undelete', { id, query: { project } }) }
  enable (id, options) { return this.#switch('jobs_enable', id, options) }
  disable (id, options) { return this.#switch('jobs_disable', id, options) }
  resolve (id, options) { return this.#switch('jobs_resolve', id, options) }

  async deleteFinished (query = {}) {
    const total = { deleted: 0, kept: [], next: '0' }
    while (total.next) {
      const { deleted, kept = [], next } = await this._data('jobs_delete_finished', { query: { ...query, cursor: total.next } })
      Object.assign(total, { deleted: total.deleted + deleted, kept: [...total.kept, ...kept], next })
    }
    return total
  }

  markDone (id, { project, ...body }) {
    return this._data('jobs_mark_done', { id, query: { project }, body })
  }

  skipNext (id, { project, ifMatch, ...body } = {}) {
    return this._data('jobs_skip_next', { id, query: { project }, body, ifMatch })
  }

  runInstead (id, { project, ifMatch, ...body } = {}) {
    return this._data('jobs_run_instead', { id, query: { project }, body, ifMatch })
  }

  unskip (id, { project, ifMatch, ...body } = {}) {
    return this._data('jobs_unskip', { id, query: { project }, body, ifMatch })
  }

  hold (id, { project, ...body } = {}) {
    return this._data('jobs_hold', { id, query: { project }, body })
  }

  next (id, { project, n } = {}) { return this._data('jobs_next', { id, query: { project, n } }) }

  why (id, { project, at } = {}) { return this._data('jobs_why', { id, query: { project, at } }) }

  backfill (id, { project, ...body }) {
    return this._data('jobs_backfill', { id, query: { project }, body })
  }

  cancelBackfill (id, { project, ...body } = {}) {
    return this._data('jobs_cancel_backfill', { id, query: { project }, body })
  }

  simulate (query) { return this._data('simulate', { query }) }

  run (id, { project, idempotencyKey, ...body } = {}) {
    return this._data('jobs_run', { id, query: { project }, body, idempotencyKey })
  }

  cancelKey (id, key, { project } = {}) {
    return this._data('jobs_cancel_key', { id, query: { project }, body: { key } })
  }

  async cancelPrefix (id, prefix, { project } = {}) {
    const total = { cancelled: 0, dismissed: 0, next: null }
    let after
    do {
      const page = await this._data('jobs_cancel_prefix', { id, query: { project }, body: { prefix, after } })
      total.cancelled += page.cancelled
      total.dismissed += page.dismissed
      after = page.next
    } while (after)
    return total
  }

  runMany (jobs, body = {}) {
    return this._data('jobs_run_many', { body: { ...body, jobs: jobs.map(keyOf) } })
  }

  changeMany (action, jobs, body = {}) {
    return this._data('jobs_change_many', { body: { ...body, action, jobs: jobs.map(keyOf) } })
  }

  versions (id, { project, limit, actions, cursor } = {}) {
    return this._data('jobs_versions', { id, query: { project, limit, actions, cursor } })
  }

  restore (id, version, { project, ifMatch, ...body } = {}) {
    return this._data('jobs_restore', { id, query: { project }, body: { ...body, version }, ifMatch })
  }

  eraseActions (id, options) { return this.#switch('jobs_erase_actions', id, options) }
  alerts (id, { project } = {}) { return this._data('jobs_alerts', { id, query: { project } }) }
  fromCrontab (body) { return this._data('crontabs_preview', { body }) }

  #switch (name, id, { project, ifMatch } = {}) {
    return this._data(name, { id, query: { project }, ifMatch })
  }
}

/** Return one entry for each job and reason to leave slots out. */
function mergedSlots (groups) {
  const merged = new Map()
  for (const group of groups) {
    const key = `${group.job_id} ${group.left_out}`
    const sum = merged.get(key) ?? { ...group, count: 0 }
    sum.count += group.count
    if (Date.parse(group.first_slot) < Date.parse(sum.first_slot)) sum.first_slot = group.first_slot
    if (Date.parse(group.last_slot) > Date.parse(sum.last_slot)) sum.last_slot = group.last_slot
    merged.set(key, sum)
  }
  return [...merged.values()]
}

/** The server refuses an empty `include` in a query. */
function withoutEmptyInclude ({ include, ...others } = {}) {
  return include?.length ? { ...others, include } : others
}

class FailedWork extends Group {
  list (query) { return this._list('failed_list', withoutEmptyInclude(query)) }
  count (query) { return this._data('failed_count', { query }) }
  retry (body, options) { return this.#change('failed_retry', body, options) }
  dismiss (body, options) { return this.#change('failed_dismiss', body, options) }
  scan (body, options) { return this.#change('failed_scan', body, options) }

  /** Repeat a request until its last page, and return the sum of all pages. */
  async #change (name, body = {}, { onProgress } = {}) {
    let total = { count: 0, retrying: 0, left_out: {}, next: body.cursor }
    do {
      const page = await this._data(name, { body: { ...body, cursor: total.next } })
      const leftOut = { ...total.left_out }
      for (const why in page.left_out) leftOut[why] = (leftOut[why] ?? 0) + page.left_out[why]
      if (page.scheduled) page.scheduled = mergedSlots([...(total.scheduled ?? []), ...page.scheduled])
      if (total.earlier) page.earlier = [...total.earlier, ...(page.earlier ?? [])]
      total = { ...page, count: total.count + page.count, retrying: total.retrying + page.retrying, left_out: leftOut }
      onProgress?.(total)
    } while (total.next)
    return total
  }
}

class Runs extends Group {
  list (query) { return this._list('runs_list', query) }
  get (id, query) { return this._data('runs_get', { id, query }) }
  lines (id, query) { return this._data('runs_lines', { id, query }) }
  verify (query) { return this._data('verify', { query }) }
  cancel (id) { return this._data('runs_cancel', { id }) }
  retry (id, body) { return this._data('runs_retry', { id, body }) }
  markDone (id, body) { return this._data('runs_mark_done', { id, body }) }

  output (id, { attempt, offset } = {}) {
    const options = { id, query: { attempt, offset }, headers: { accept: 'text/plain' } }
    return this._core.send('runs_output', options, async answer => answer.text())
  }

  /** Yield {type: 'output', ...} live, then one {type: 'end', run}. */
  async * follow (id, { attempt, after } = {}) {
    // Always start with the first attempt, whichever is running now.
    let place = after || `${attempt || 1}-0`
    const [, , repeat] = OPERATIONS.runs_output
    const attempts = new Attempts(repeat)
    for (let failed = 0; ; failed++) {
      let asked
      try {
        const headers = { accept: 'text/event-stream', 'last-event-id': place }
        const options = { id, query: { follow: true, attempt }, headers }
        for await (const { name, id: seen, data } of this._core.events('runs_output', options)) {
          const value = JSON.parse(data)
          if (name === 'error') {
            throw apiError(EVENT_STATUSES[value.code] ?? 503, value)
          }
          failed = 0
          if (name === 'output') {
            place = seen
            yield { type: 'output', id: seen, ...value }
          } else if (name === 'end') {
            yield { type: 'end', run: value }
            return
          }
        }
        throw new AnswerLost('the stream ended before the run did')
      } catch (error) {
        const passing = error instanceof Unreachable || error instanceof AnswerLost ||
          RETRY_STATUS.has(error.status) || TRANSIENT.has(error.code)
        attempts.record(error)
        if (!passing || failed >= this._core.retries) throw attempts.finalError(error)
        asked = error.retryAfterMs
      }
      await sleep(pauseMs(failed, asked))
    }
  }

  /** Return the run when it has ended. Throws WaitTimeout after `timeoutMs`. */
  async wait (id, { timeoutMs = Infinity } = {}) {
    const until = performance.now() + timeoutMs
    for (let pause = 50; ; pause = Math.min(1000, pause * 2)) {
      const run = await this.get(id)
      if (FINAL_STATES.has(run.state)) return run
      const left = until - performance.now()
      if (left <= 0) throw new WaitTimeout(`run ${run.id} is still ${run.state}`, 'it continues; wait again')
      await sleep(Math.min(pause, left))
    }
  }
}

class Holds extends Group {
  create (body) { return this._data('holds_create', { body }) }
  list (query) { return this._list('holds_list', query) }
  get (id) { return this._data('holds_get', { id }) }
  release (id, body = {}) { return this._data('holds_release', { id, body }) }
}

class Limits extends Group {
  list (query) { return this._list('limits_list', query) }
  get (id, { project } = {}) { return this._data('limits_get', { id, query: { project } }) }
  set (id, body, { project } = {}) { return this._data('limits_set', { id, query: { project }, body }) }
  delete (id, { project } = {}) { return this._data('limits_delete', { id, query: { project } }) }
}

class Secrets extends Group {
  list (query) { return this._list('secrets_list', query) }
  get (id, { project } = {}) { return this._data('secrets_get', { id, query: { project } }) }
  set (id, body, { project } = {}) { return this._data('secrets_set', { id, query: { project }, body }) }
  rotate (id, body, { project } = {}) {
    return this._data('secrets_rotate', { id, query: { project }, body })
  }

  delete (id, { project, force } = {}) {
    return this._data('secrets_delete', { id, query: { project, force } })
  }
}

class Schedules extends Group {
  preview (body) { return this._data('schedules_preview', { body }) }
}

class Agents extends Group {
  add (body) { return this._data('agents_add', { body }) }
  list (query) { return this._list('agents_list', query) }
  remove (id) { return this._data('agents_remove', { id }) }
}

class Nodes extends Group {
  list () { return this._list('nodes_list') }
  drain (id, body = {}) { return this._data('nodes_drain', { id, body }) }
  resume (id) { return this._data('nodes_resume', { id }) }
  remove (id) { return this._data('nodes_remove', { id }) }
  cluster () { return this._data('cluster_get') }
}

class Overview extends Group {
  status () { return this._data('status_get') }
  doctor () { return this._data('doctor') }
  settings () { return this._data('settings_list') }
  report (query) { return this._data('report', { query }) }
  totals (query) { return this._data('totals', { query }) }
  ledger (query) { return this._list('ledger', query) }
  slots (query) { return this._data('slots', { query }) }
  nextRuns (query) { return this._data('next_runs', { query }) }

  async * events (query) {
    for await (const { name, data } of this._core.events('events', { query })) {
      const value = JSON.parse(data)
      if (name === 'error') throw apiError(EVENT_STATUSES[value.code] ?? 503, value)
      yield value
    }
  }
}

class Audit extends Group {
  list (query) { return this._list('audit_list', query) }
}

class Health extends Group {
  live () { return this._data('health_live') }
  ready () { return this._data('health_ready') }
  openapi () { return this._data('openapi') }
}

export class Everbell {
  constructor (options = {}) {
    const core = new Core(options)
    this.url = core.url
    this.projects = new Projects(core)
    this.credentials = new Credentials(core)
    this.people = new People(core)
    this.sessions = new Sessions(core)
    this.jobs = new Jobs(core)
    this.runs = new Runs(core)
    this.failed = new FailedWork(core)
    this.holds = new Holds(core)
    this.limits = new Limits(core)
    this.secrets = new Secrets(core)
    this.schedules = new Schedules(core)
    this.nodes = new Nodes(core)
    this.agents = new Agents(core)
    this.overview = new Overview(core)
    this.audit = new Audit(core)
    this.health = new Health(core)
  }
}

export default Everbell
