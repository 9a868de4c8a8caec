# Generated from docs/reference/openapi.json by scripts/gen_responses.py.
"""The API's responses as types, so that mypy finds a misspelt field or operation.

This is only a stub, which costs a command nothing: import it under ``TYPE_CHECKING``.

A field is required if the API's description requires it. If such a field is new in this release, a
server of the previous release doesn't send it yet, so read it with ``get``.

States and other words are plain strings, because a newer server may have more of them. The classes
are closed, so that ``get`` with an unknown field has the type None, and mypy reports the code that
depends on it.
"""

from collections.abc import Generator, Mapping
from typing import Any, Literal, NotRequired, Protocol, ReadOnly, TypedDict, overload

class Response[Data](TypedDict, closed=True):
    """The envelope of every response."""

    data: Data
    success: bool
    notes: NotRequired[list[str]]
    note_codes: NotRequired[list[str | None]]
    page: NotRequired[PageJson]

class NamedJob(TypedDict):
    """The fields that identify a job. It has no id if only an application's outbox knows it."""

    name: ReadOnly[str]
    project: ReadOnly[str | None]
    id: ReadOnly[NotRequired[int]]

class ActionJson(TypedDict, closed=True):
    kind: str
    url: NotRequired[str]
    method: NotRequired[str]
    headers: NotRequired[dict[str, str]]
    success: NotRequired[list[str]]
    batch: NotRequired[bool]
    format: NotRequired[str]
    body: NotRequired[str | None]
    template: NotRequired[bool]
    tls: NotRequired[TlsJson | None]
    oauth: NotRequired[OAuthJson | None]
    argv: NotRequired[list[str]]
    cwd: NotRequired[str | None]
    env: NotRequired[dict[str, str]]
    user: NotRequired[str | None]
    umask: NotRequired[str | None]
    keep_background: NotRequired[bool]
    text: NotRequired[str]
    interpreter: NotRequired[str]
    args: NotRequired[list[str] | list[Any]]
    container: NotRequired[str]
    service: NotRequired[str]
    restart: NotRequired[bool]
    function: NotRequired[str]
    kwargs: NotRequired[dict[str, Any]]
    mode: NotRequired[str]
    app: NotRequired[str]
    retired: NotRequired[str]
    of: NotRequired[str]
    own_kwargs: NotRequired[list[str]]
    driver: NotRequired[str]
    data: NotRequired[Any]
    max_length: NotRequired[int | None]
    grace: NotRequired[float]
    url_number: NotRequired[int]
    to: NotRequired[list[str]]
    on: NotRequired[list[str]]
    after: NotRequired[int]
    jobs: NotRequired[list[str]]
    tags: NotRequired[list[str]]
    per_hour: NotRequired[int]
    quiet: NotRequired[str]

class AgentJson(TypedDict, closed=True):
    name: str
    state: str
    labels: list[str]
    project_id: int | None
    created_at: str
    expires_at: str | None
    seen_at: str | None
    address: str
    version: str
    running: int
    workers: int
    token: NotRequired[str | None]
    container_jobs: NotRequired[int | None]

class AlertJson(TypedDict, closed=True):
    id: int
    name: str
    last_delivery: RunJson | None
    error: str

class AttemptJson(TypedDict, closed=True):
    attempt: int
    token: int
    node: str
    state: str
    started_at: str | None
    finished_at: str | None
    code: int | None
    error: str

class AuditJson(TypedDict, closed=True):
    id: int
    credential_id: int | None
    job: NotRequired[str | None]
    at: str
    who: str
    address: str
    request_id: str
    what: str
    kind: str
    target: str
    project_id: int | None
    before: str
    after: str
    reason: str

class BackfillCancelJson(TypedDict, closed=True):
    cancelled: bool
    jobs: list[CancelledRunsJson]
    more: int

class BackfillJson(TypedDict, closed=True):
    started: bool
    slots: list[FilledSlotJson]
    done: int
    waiting: int
    more: int

class BatchResultJson(TypedDict, closed=True):
    key: str
    job_id: int | None
    run: RunJson | None
    hold: HoldJson | None
    code: str | None
    error: str | None

class CancelledKeysJson(TypedDict, closed=True):
    cancelled: int
    dismissed: int
    next: str | None

class CancelledRunsJson(TypedDict, closed=True):
    job: str
    queued: int
    active: int

class CheckedJson(TypedDict, closed=True):
    at: str
    jobs: int
    slots: int
    unaccounted: int
    other_findings: int

class ClockChangeJson(TypedDict, closed=True):
    local: str
    at: str
    before: int
    after: int
    note: str

class ClusterJson(TypedDict, closed=True):
    epoch: int
    nodes_alive: int
    shards: int
    dealt: int
    load: float
    load_ratio: float | None
    long_runs: list[LongRunJson]
    stalled: list[StallJson]
    replication: NotRequired[ReplicationJson | None]

class CountJson(TypedDict, closed=True):
    at: str
    count: int

class CreatorJson(TypedDict, closed=True):
    name: str
    kind: str
    key_id: int | None

class CredentialJson(TypedDict, closed=True):
    id: int
    uuid: str
    name: str
    created_by: CreatorJson
    old_secret_until: NotRequired[str | None]
    api_secret: NotRequired[str | None]
    api_key: str
    scopes: list[str]
    project_id: int | None
    created_at: str
    expires_at: str | None
    archived: bool

class CrontabJson(TypedDict, closed=True):
    jobs: list[dict[str, Any]]
    existing: list[str]
    remarks: list[RemarkJson]

class DeletedJobsJson(TypedDict, closed=True):
    deleted: int
    kept: list[str]
    next: str | None

class DiagnosisJson(TypedDict, closed=True):
    level: str
    what: str
    found: str
    hint: str

class DownstreamJson(TypedDict, closed=True):
    runs: list[DownstreamRunJson]
    more: bool

class DownstreamRunJson(TypedDict, closed=True):
    id: str
    job: str
    slot: str
    timezone: str
    state: str

class DstJson(TypedDict, closed=True):
    gap: NotRequired[str]
    overlap: NotRequired[str]

class EarlierSlotsJson(TypedDict, closed=True):
    job_id: int
    job: str
    project_id: int
    count: int
    is_whole: bool
    first_slot: str
    never_ran: bool

class EditGapJson(TypedDict, closed=True):
    kind: str
    last: str
    next: str | None
    slots: list[str]

class ExpectJson(TypedDict, closed=True):
    codes: NotRequired[list[int] | None]
    min_duration: NotRequired[float | None]
    text: NotRequired[list[str] | None]
    no_text: NotRequired[list[str] | None]

class ExpiredWorkJson(TypedDict, closed=True):
    job_id: int
    job: str
    count: int

class FailedChangeJson(TypedDict, closed=True):
    count: int
    retrying: int
    left_out: dict[str, int]
    first_cursor: str
    next: str | None
    scheduled: NotRequired[list[OwedSlotsJson]]
    earlier: NotRequired[list[EarlierSlotsJson]]

class FailedCountJson(TypedDict, closed=True):
    failed: NotRequired[int]
    retrying: NotRequired[int]
    expired: NotRequired[int]
    expired_jobs: NotRequired[list[ExpiredWorkJson]]

class FailedWorkJson(TypedDict, closed=True):
    id: str
    state: str
    failed_at: str
    expires_at: str
    run: RunJson
    slot: NotRequired[str]
    is_replaceable: NotRequired[bool]
    input_preview: NotRequired[str]

class FateJson(TypedDict, closed=True):
    slot: str
    local: str
    what: str
    at: str | None
    local_at: str | None
    reason: str
    until: str | None
    count: int
    note: str

class FieldJson(TypedDict, closed=True):
    field: str
    before: Any
    after: Any

class FiguresJson(TypedDict, closed=True):
    runs: int
    failures: int
    duration_ms: float | None
    cpu_ms: int | None
    memory_bytes: int | None
    is_partial: bool

class FilledSlotJson(TypedDict, closed=True):
    at: str
    local: str
    before: str
    run: RunJson | None
    job: NotRequired[str]

class FindingJson(TypedDict, closed=True):
    job_id: int
    job: str
    project_id: int
    kind: str
    first: str
    last: str
    count: int
    run: str | None
    detail: str
    why: str

class HealthJson(TypedDict, closed=True):
    status: str
    notes: NotRequired[list[str]]

class HeldBackJson(TypedDict, closed=True):
    job_id: int
    job: str
    slots: int

class HoldEffectJson(TypedDict, closed=True):
    hold: HoldJson
    slots: int
    jobs: list[HeldBackJson]
    is_whole: bool

class HoldJson(TypedDict, closed=True):
    id: int
    scope: str
    target: str | None
    then: str | None
    starts_at: NotRequired[str | None]
    project: NotRequired[str | None]
    target_id: int
    reason: str
    who: str
    created_at: str
    until: str | None
    pause_retries: bool

class HostsJson(TypedDict, closed=True):
    hosts: list[str]

class JobCountsJson(TypedDict, closed=True):
    groups: dict[str, int] | None

class JobFateJson(TypedDict, closed=True):
    job_id: int
    job: str
    project_id: int
    timezone: str
    misfire: str
    overlap: str
    counts: dict[str, int]
    fates: list[FateJson]
    more: int
    note: str
    takes: float | None

class JobJson(TypedDict, closed=True):
    id: int
    uuid: str
    name: str
    project_id: int
    project_uuid: str
    project: str
    action: ActionJson
    check: ActionJson | None
    overlap: str
    delivery: str
    next_run: str | None
    last_run: str | None
    last_status: str | None
    last_skipped: str | None
    spec: str | None
    startdate: str
    callback_url: NotRequired[str]
    frequency: NotRequired[float]
    ping_url: NotRequired[str]
    start_url: NotRequired[str]
    copy_of: NotRequired[int]
    retired_until: NotRequired[str]
    schedule_words: NotRequired[str | None]
    last: NotRequired[RunJson | None]
    usual_s: NotRequired[float | None]
    held_by: NotRequired[list[HoldJson]]
    overdue: NotRequired[bool]
    attention: NotRequired[StallJson | None]
    future_run: NotRequired[str | None]
    covers: NotRequired[int | None]
    no_run_days: NotRequired[float]
    reminds_at: NotRequired[str | None]
    policies: NotRequired[PoliciesJson]
    status: NotRequired[JobStatusJson]
    description: str
    schedule: str | None
    override: str | None
    exclude: list[str]
    timezone: str
    start_at: str | None
    end_at: str | None
    anchor_at: str | None
    repeat: bool
    jitter: float
    dst: DstJson
    week_start: str
    misfire: MisfireJson
    max_running: int
    retry: RetryJson | None
    timeout: float | None
    on_failure: OnFailureJson
    data: Any
    then: list[ThenJson]
    limits: list[str]
    tags: list[str]
    owner: str
    run_on: str
    start_by_url: bool
    start_url_number: int
    needs: NeedsJson | None
    leftovers: NotRequired[str | None]
    on_day_off: NotRequired[str | None]
    expect: NotRequired[ExpectJson | None]
    max_memory: NotRequired[str | None]
    version: int
    enabled: bool
    created_at: str
    updated_at: str
    parked: str
    quarantined: str
    failures: int

class JobStatusJson(TypedDict, closed=True):
    state: str
    needs_attention: bool
    cause: str
    failures: int
    copy: str
    last_at: str | None
    is_held: bool
    next_at: str | None
    next_kind: str
    obstacle: str
    output_run: str
    output_attempt: int
    is_output_older: bool

class KeptJobJson(TypedDict, closed=True):
    id: int
    name: str
    project_id: int
    project: str
    deleted_at: str
    expires_at: str
    retired: NotRequired[bool]

class LedgerRowJson(TypedDict, closed=True):
    job_id: int
    job: str
    project_id: int
    stretches: list[StretchJson]

class LimitJson(TypedDict, closed=True):
    name: str
    project_id: int
    project: str
    most: int
    active: int
    jobs: int

class LineJson(TypedDict, closed=True):
    number: int
    offset: int
    stream: str
    at: str
    text: str
    cut: int

class LinesJson(TypedDict, closed=True):
    attempt: int
    total: int
    size: int
    lines: list[LineJson]

class LoadJson(TypedDict, closed=True):
    per_hour: float
    peak: int
    peak_at: str | None

class LongRunJson(TypedDict, closed=True):
    run: str
    job: str
    project: str
    node: str
    started_at: str
    running_s: float
    usual_s: float | None
    blocked: int

class ManualChangeJson(TypedDict, closed=True):
    what: str
    project: str
    job: str
    timezone: str
    override: str | None
    who: str
    since: str | None

class MisfireJson(TypedDict, closed=True):
    policy: NotRequired[str]
    window: NotRequired[float]
    max_catch_up: NotRequired[int]

class MovesJson(TypedDict, closed=True):
    until: str
    whole: bool
    before: list[str]
    after: list[str]
    gone: list[str]
    new: list[str]
    gone_count: int
    new_count: int
    kept_count: int
    edit: EditGapJson | None

class NearbyJson(TypedDict, closed=True):
    others: int
    first: str
    starts: list[int]
    quietest: str

class NeedJson(TypedDict, closed=True):
    job: str
    slot: str | None
    run: str | None
    state: str
    why: str

class NeedsJson(TypedDict, closed=True):
    jobs: list[str]
    wait: NotRequired[float]

class NextRunJson(TypedDict, closed=True):
    at: str
    job_id: int
    job: str
    project: str
    timezone: str
    state: str
    note: str
    last: str | None
    run: str | None

NextRunsJson = TypedDict(
    "NextRunsJson",
    {"from": "str", "to": "str", "runs": "list[NextRunJson]", "is_cut": "bool"},
    closed=True,
)

class NodeJson(TypedDict, closed=True):
    id: str
    name: str
    state: str
    clock_offset_s: float | None
    shards: int
    load: float
    notes: list[str]
    processes: NotRequired[int]
    host: str
    pid: int
    version: str
    started_at: str
    heartbeat_at: str
    lease_until: str
    workers: int
    running: int
    queued: int
    rss_bytes: int
    cpu_percent: float
    address: str
    reason: str
    drained: str
    roles: list[str]
    cores: int
    machine_cpu: float
    memory_total_bytes: int
    memory_free_bytes: int
    tzdata: str
    schema: int
    labels: list[str]

class OAuthJson(TypedDict, closed=True):
    token_url: str
    client_id: str
    client_secret: str
    scope: NotRequired[str | None]
    audience: NotRequired[str | None]
    resource: NotRequired[str | None]

class OnFailureJson(TypedDict, closed=True):
    park_after: NotRequired[int]

OutageJson = TypedDict(
    "OutageJson", {"from": "str", "to": "str", "local_from": "str", "local_to": "str"}, closed=True
)

class OutlookJson(TypedDict, closed=True):
    steps: list[CountJson]
    peak: CountJson | None

class OwedSlotsJson(TypedDict, closed=True):
    job_id: int
    job: str
    project_id: int
    count: int
    first_slot: str
    last_slot: str
    left_out: str | None

class PageJson(TypedDict, closed=True):
    limit: int
    offset: NotRequired[int]
    total: NotRequired[int]
    next: NotRequired[str | None]

class PersonJson(TypedDict, closed=True):
    id: int
    name: str
    role: str
    project_id: int | None
    created_at: str
    invited_until: str | None
    link: SignInLinkJson | None

class PlanJson(TypedDict, closed=True):
    applied: bool
    owner: str
    at: str
    steps: list[StepJson]
    added: int
    changed: int
    removed: int
    unchanged: int
    load_before: LoadJson
    load_after: LoadJson
    load_until: str
    manual_changes: NotRequired[list[ManualChangeJson]]
    unchanged_ids: NotRequired[list[int]]

class PoliciesJson(TypedDict, closed=True):
    misfire: str
    overlap: str
    each_slot_counts: bool
    reason: str
    text: str

class PreviewJson(TypedDict, closed=True):
    schedule: str | None
    timezone: str
    description: str
    warnings: list[str]
    next: list[SlotJson]
    excluded: list[SlotJson]
    clock_changes: list[ClockChangeJson]
    nearby: NotRequired[NearbyJson | None]

class ProjectJson(TypedDict, closed=True):
    id: int
    uuid: str
    name: str
    description: str
    created_at: str
    updated_at: str

class QuietJson(TypedDict, closed=True):
    day: list[OutageJson]
    week: list[OutageJson]
    frequent: list[str]
    without_history: list[str]

class RemarkJson(TypedDict, closed=True):
    line: int
    level: str
    message: str
    hint: str

class ReplicationJson(TypedDict, closed=True):
    leader: str
    members: list[str]
    unreachable: list[str]
    may_fail: int

class ReportJson(TypedDict, closed=True):
    start: str
    end: str
    before_start: str
    total: int
    jobs: list[ReportRowJson]

class ReportRowJson(TypedDict, closed=True):
    id: int
    name: str
    project_id: int
    period: FiguresJson
    before: FiguresJson
    slower_percent: int | None
    project: NotRequired[str]

class RetryJson(TypedDict, closed=True):
    max: NotRequired[int]
    delay: NotRequired[float]
    multiplier: NotRequired[float]
    cap: NotRequired[float]
    jitter: NotRequired[float]
    on: NotRequired[list[str]]

class RunInputJson(TypedDict, closed=True):
    data: NotRequired[Any]
    args: NotRequired[list[Any]]
    kwargs: NotRequired[dict[str, Any]]
    env: NotRequired[list[str]]

class RunJson(TypedDict, closed=True):
    id: str
    job_id: int
    job_uuid: str
    job: str
    timezone: str
    slot: str
    duration_ms: float | None
    lateness_ms: float | None
    parent: str | None
    why: str
    node_name: NotRequired[str | None]
    input: NotRequired[RunInputJson | None]
    attempts: NotRequired[list[AttemptJson]]
    needs: NotRequired[list[NeedJson]]
    downstream: NotRequired[DownstreamJson]
    work: NotRequired[WorkJson]
    matching_line: NotRequired[str | None]
    expired: NotRequired[bool]
    why_code: NotRequired[str]
    key: NotRequired[str]
    project_id: int
    state: str
    trigger: str
    reason: str
    attempt: int
    token: int
    node: str
    due_at: str
    claimed_at: str | None
    started_at: str | None
    finished_at: str | None
    code: int | None
    error: str
    output_bytes: int
    truncated: bool
    until: str | None
    count: int
    cancel_requested: bool
    cpu_ms: int | None
    memory_bytes: int | None
    waited_for: str | None

class SecretJson(TypedDict, closed=True):
    name: str
    project_id: int
    project: str
    hosts: list[str]
    key_id: str
    created_at: str
    updated_at: str
    used_by: NotRequired[list[str]]

class ServerProblemJson(TypedDict, closed=True):
    code: str
    node: str
    title: str
    detail: str

class SessionJson(TypedDict, closed=True):
    id: int
    uuid: str
    name: str
    method: str
    kind: str
    scopes: list[str]
    project_id: int | None
    created_at: str
    expires_at: str | None

class SettingJson(TypedDict, closed=True):
    name: str
    value: Any
    is_default: bool
    description: str

class SignInLinkJson(TypedDict, closed=True):
    url: str
    path: str
    expires_at: str

class SigningSecretJson(TypedDict, closed=True):
    name: str
    uuid: str
    webhook_secret: str
    old_until: str | None

class SimulateJson(TypedDict, closed=True):
    timezone: str
    takes: float
    outages: list[OutageJson]
    jobs: list[JobFateJson]
    next: str | None
    quiet: QuietJson | None

class SkippedJson(TypedDict, closed=True):
    skipped: RunJson
    instead: RunJson | None

class SlotJson(TypedDict, closed=True):
    local: str
    at: str
    mark: str
    note: str

class SlotOutcomeJson(TypedDict, closed=True):
    at: str
    local: str
    words: str
    run: RunJson | None

class StallJson(TypedDict, closed=True):
    job_id: int
    job: str
    project: str
    timezone: str
    since: str
    cause: str
    hint: str
    code: NotRequired[str]
    last_line: NotRequired[str]

class StatusJson(TypedDict, closed=True):
    nodes: list[NodeJson]
    holds: list[HoldJson]
    running: list[RunJson]
    waiting: list[RunJson]
    long_runs: list[LongRunJson]
    stalled: list[StallJson]
    failing: list[JobJson]
    parked: list[JobJson]
    overdue: list[JobJson]
    timezone: NotRequired[str]
    lingering: NotRequired[list[RunJson]]
    attention: NotRequired[list[StallJson]]
    future_runs: NotRequired[int]
    failed_work: NotRequired[FailedCountJson]
    totals: NotRequired[dict[str, int]]
    has_uncounted: NotRequired[bool]
    server_problems: NotRequired[list[ServerProblemJson]]
    planned_holds: NotRequired[list[HoldJson]]
    expiring_keys: NotRequired[list[CredentialJson]]
    undone_slots: NotRequired[UndoneSlotsJson | None]

class StepJson(TypedDict, closed=True):
    what: str
    project: str
    job: str
    id: int | None
    timezone: str
    fields: list[FieldJson]
    moves: MovesJson | None
    next_run: str | None
    work: NotRequired[list[FieldJson]]
    policies: NotRequired[PoliciesJson]
    directory: NotRequired[str]
    waiting_runs: NotRequired[int]
    failed_runs: NotRequired[int]

class StretchJson(TypedDict, closed=True):
    mark: str
    first: str
    last: str
    slots: int
    why: str

class ThenJson(TypedDict, closed=True):
    job: str
    on: NotRequired[str]
    delay: NotRequired[float]

class TlsJson(TypedDict, closed=True):
    ca: NotRequired[str | None]
    client: NotRequired[str | None]

class TotalsJson(TypedDict, closed=True):
    period: str
    at: str | None
    planned: int
    marks: dict[str, int]
    checked: CheckedJson | None

class UndoneSlotsJson(TypedDict, closed=True):
    failed: int
    skipped: int
    is_cut: bool

class UnskippedJson(TypedDict, closed=True):
    slot: str

VerifyJson = TypedDict(
    "VerifyJson",
    {
        "from": "str",
        "to": "str",
        "jobs": "int",
        "slots": "int",
        "states": "dict[str, int]",
        "unexplained": "int",
        "explained": "int",
        "findings": "list[FindingJson]",
        "stalled": "list[StallJson]",
        "next": "str | None",
    },
    closed=True,
)

class VersionJson(TypedDict, closed=True):
    version: int
    since: str
    enabled: bool
    fields: list[FieldJson]
    who: NotRequired[str]
    has_action: NotRequired[bool]
    by_key: NotRequired[bool]
    reason: NotRequired[str]

class WaitJson(TypedDict, closed=True):
    code: str
    text: str
    setting: str

class WhyJson(TypedDict, closed=True):
    job_id: int
    job: str
    timezone: str
    at: str
    local: str
    verdict: str
    state: str
    detail: str
    blocked: str
    hint: str
    facts: list[str]
    version: int | None
    slot: SlotOutcomeJson | None
    before: SlotOutcomeJson | None
    after: SlotOutcomeJson | None
    beside: list[RunJson]
    wait: NotRequired[WaitJson | None]
    relevant_facts: NotRequired[list[str]]
    status: NotRequired[JobStatusJson]

class WorkJson(TypedDict, closed=True):
    id: str
    run: str
    state: str

class Call(Protocol):
    """The type of ``Api.call``."""

    @overload
    def __call__(
        self,
        operation: Literal[
            "projects_create", "projects_get", "projects_replace", "projects_change"
        ],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[ProjectJson]: ...
    @overload
    def __call__(
        self,
        operation: Literal["projects_list"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[list[ProjectJson]]: ...
    @overload
    def __call__(
        self,
        operation: Literal[
            "projects_delete",
            "credentials_revoke",
            "sessions_revoke",
            "people_remove",
            "jobs_delete",
            "limits_delete",
            "secrets_delete",
            "nodes_remove",
            "agents_remove",
            "jobs_erase_actions",
        ],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[None]: ...
    @overload
    def __call__(
        self,
        operation: Literal["projects_secret", "projects_rotate_secret"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[SigningSecretJson]: ...
    @overload
    def __call__(
        self,
        operation: Literal[
            "credentials_create", "credentials_get", "credentials_change", "credentials_rotate"
        ],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[CredentialJson]: ...
    @overload
    def __call__(
        self,
        operation: Literal["credentials_list"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[list[CredentialJson]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["projects_hosts", "projects_change_hosts"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[HostsJson]: ...
    @overload
    def __call__(
        self,
        operation: Literal["sessions_link"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[SignInLinkJson]: ...
    @overload
    def __call__(
        self,
        operation: Literal["sessions_list"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[list[SessionJson]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["people_invite", "people_change", "people_reset"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[PersonJson]: ...
    @overload
    def __call__(
        self,
        operation: Literal["people_list"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[list[PersonJson]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["jobs_create"],
        key: object = None,
        *,
        body: Mapping[str, Any],
        query: Mapping[str, Any] | None = None,
    ) -> Response[JobJson]: ...
    @overload
    def __call__(
        self,
        operation: Literal["jobs_create"],
        key: object = None,
        *,
        body: list[Any],
        query: Mapping[str, Any] | None = None,
    ) -> Response[list[JobJson]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["jobs_list"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[list[JobJson]]: ...
    @overload
    def __call__(
        self,
        operation: Literal[
            "jobs_get",
            "jobs_replace",
            "jobs_change",
            "jobs_enable",
            "jobs_disable",
            "jobs_resolve",
            "jobs_restore",
            "jobs_undelete",
        ],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[JobJson]: ...
    @overload
    def __call__(
        self,
        operation: Literal["jobs_hold", "holds_create", "holds_release"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[HoldJson]: ...
    @overload
    def __call__(
        self,
        operation: Literal["jobs_next"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[list[SlotJson]]: ...
    @overload
    def __call__(
        self,
        operation: Literal[
            "jobs_run",
            "runs_get",
            "runs_cancel",
            "runs_retry",
            "runs_mark_done",
            "jobs_cancel_key",
            "jobs_mark_done",
        ],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[RunJson]: ...
    @overload
    def __call__(
        self,
        operation: Literal["jobs_apply"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[PlanJson]: ...
    @overload
    def __call__(
        self,
        operation: Literal["runs_list"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[list[RunJson]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["runs_lines"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[LinesJson]: ...
    @overload
    def __call__(
        self,
        operation: Literal["jobs_cancel_prefix"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[CancelledKeysJson]: ...
    @overload
    def __call__(
        self,
        operation: Literal["failed_list"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[list[FailedWorkJson]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["failed_count"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[FailedCountJson]: ...
    @overload
    def __call__(
        self,
        operation: Literal["failed_retry", "failed_dismiss", "failed_scan"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[FailedChangeJson]: ...
    @overload
    def __call__(
        self,
        operation: Literal["limits_list"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[list[LimitJson]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["limits_get", "limits_set"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[LimitJson]: ...
    @overload
    def __call__(
        self,
        operation: Literal["secrets_list"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[list[SecretJson]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["secrets_get", "secrets_set", "secrets_rotate"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[SecretJson]: ...
    @overload
    def __call__(
        self,
        operation: Literal["holds_list"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[list[HoldJson]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["holds_get"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[HoldEffectJson]: ...
    @overload
    def __call__(
        self,
        operation: Literal["nodes_list"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[list[NodeJson]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["nodes_drain", "nodes_resume"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[NodeJson]: ...
    @overload
    def __call__(
        self,
        operation: Literal["cluster_get"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[ClusterJson]: ...
    @overload
    def __call__(
        self,
        operation: Literal["schedules_preview"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[PreviewJson]: ...
    @overload
    def __call__(
        self,
        operation: Literal["audit_list"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[list[AuditJson]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["health_live", "health_ready"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[HealthJson]: ...
    @overload
    def __call__(
        self,
        operation: Literal["agents_add"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[AgentJson]: ...
    @overload
    def __call__(
        self,
        operation: Literal["agents_list"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[list[AgentJson]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["verify"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[VerifyJson]: ...
    @overload
    def __call__(
        self,
        operation: Literal["jobs_why"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[WhyJson]: ...
    @overload
    def __call__(
        self,
        operation: Literal["simulate"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[SimulateJson]: ...
    @overload
    def __call__(
        self,
        operation: Literal["jobs_backfill"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[BackfillJson]: ...
    @overload
    def __call__(
        self,
        operation: Literal["jobs_cancel_backfill"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[BackfillCancelJson]: ...
    @overload
    def __call__(
        self,
        operation: Literal["jobs_skip_next", "jobs_run_instead"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[SkippedJson]: ...
    @overload
    def __call__(
        self,
        operation: Literal["jobs_unskip"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[UnskippedJson]: ...
    @overload
    def __call__(
        self,
        operation: Literal["status_get"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[StatusJson]: ...
    @overload
    def __call__(
        self,
        operation: Literal["doctor"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[list[DiagnosisJson]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["jobs_count"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[JobCountsJson]: ...
    @overload
    def __call__(
        self,
        operation: Literal["totals"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[TotalsJson]: ...
    @overload
    def __call__(
        self,
        operation: Literal["report"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[ReportJson]: ...
    @overload
    def __call__(
        self,
        operation: Literal["ledger"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[list[LedgerRowJson]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["slots"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[OutlookJson]: ...
    @overload
    def __call__(
        self,
        operation: Literal["next_runs"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[NextRunsJson]: ...
    @overload
    def __call__(
        self,
        operation: Literal["jobs_versions"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[list[VersionJson]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["jobs_list_deleted"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[list[KeptJobJson]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["jobs_run_many", "jobs_change_many"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[list[BatchResultJson]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["jobs_delete_finished"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[DeletedJobsJson]: ...
    @overload
    def __call__(
        self,
        operation: Literal["crontabs_preview"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[CrontabJson]: ...
    @overload
    def __call__(
        self,
        operation: Literal["settings_list"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[list[SettingJson]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["jobs_alerts"],
        key: object = None,
        *,
        body: Any = ...,
        query: Mapping[str, Any] | None = None,
    ) -> Response[list[AlertJson]]: ...

class Pages(Protocol):
    """The type of ``Api.pages``."""

    @overload
    def __call__(
        self,
        operation: Literal["projects_list"],
        query: Mapping[str, Any],
        limit: int = ...,
        *,
        key: object = None,
    ) -> Response[list[ProjectJson]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["credentials_list"],
        query: Mapping[str, Any],
        limit: int = ...,
        *,
        key: object = None,
    ) -> Response[list[CredentialJson]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["sessions_list"],
        query: Mapping[str, Any],
        limit: int = ...,
        *,
        key: object = None,
    ) -> Response[list[SessionJson]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["people_list"],
        query: Mapping[str, Any],
        limit: int = ...,
        *,
        key: object = None,
    ) -> Response[list[PersonJson]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["jobs_list"],
        query: Mapping[str, Any],
        limit: int = ...,
        *,
        key: object = None,
    ) -> Response[list[JobJson]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["jobs_next"],
        query: Mapping[str, Any],
        limit: int = ...,
        *,
        key: object = None,
    ) -> Response[list[SlotJson]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["runs_list"],
        query: Mapping[str, Any],
        limit: int = ...,
        *,
        key: object = None,
    ) -> Response[list[RunJson]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["failed_list"],
        query: Mapping[str, Any],
        limit: int = ...,
        *,
        key: object = None,
    ) -> Response[list[FailedWorkJson]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["limits_list"],
        query: Mapping[str, Any],
        limit: int = ...,
        *,
        key: object = None,
    ) -> Response[list[LimitJson]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["secrets_list"],
        query: Mapping[str, Any],
        limit: int = ...,
        *,
        key: object = None,
    ) -> Response[list[SecretJson]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["holds_list"],
        query: Mapping[str, Any],
        limit: int = ...,
        *,
        key: object = None,
    ) -> Response[list[HoldJson]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["nodes_list"],
        query: Mapping[str, Any],
        limit: int = ...,
        *,
        key: object = None,
    ) -> Response[list[NodeJson]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["audit_list"],
        query: Mapping[str, Any],
        limit: int = ...,
        *,
        key: object = None,
    ) -> Response[list[AuditJson]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["agents_list"],
        query: Mapping[str, Any],
        limit: int = ...,
        *,
        key: object = None,
    ) -> Response[list[AgentJson]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["doctor"],
        query: Mapping[str, Any],
        limit: int = ...,
        *,
        key: object = None,
    ) -> Response[list[DiagnosisJson]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["ledger"],
        query: Mapping[str, Any],
        limit: int = ...,
        *,
        key: object = None,
    ) -> Response[list[LedgerRowJson]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["jobs_versions"],
        query: Mapping[str, Any],
        limit: int = ...,
        *,
        key: object = None,
    ) -> Response[list[VersionJson]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["jobs_list_deleted"],
        query: Mapping[str, Any],
        limit: int = ...,
        *,
        key: object = None,
    ) -> Response[list[KeptJobJson]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["jobs_run_many", "jobs_change_many"],
        query: Mapping[str, Any],
        limit: int = ...,
        *,
        key: object = None,
    ) -> Response[list[BatchResultJson]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["settings_list"],
        query: Mapping[str, Any],
        limit: int = ...,
        *,
        key: object = None,
    ) -> Response[list[SettingJson]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["jobs_alerts"],
        query: Mapping[str, Any],
        limit: int = ...,
        *,
        key: object = None,
    ) -> Response[list[AlertJson]]: ...

class EachPage(Protocol):
    """The type of ``Api.each_page``."""

    @overload
    def __call__(
        self,
        operation: Literal["projects_list"],
        query: Mapping[str, Any],
        limit: int = ...,
        *,
        key: object = None,
    ) -> Generator[Response[list[ProjectJson]]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["credentials_list"],
        query: Mapping[str, Any],
        limit: int = ...,
        *,
        key: object = None,
    ) -> Generator[Response[list[CredentialJson]]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["sessions_list"],
        query: Mapping[str, Any],
        limit: int = ...,
        *,
        key: object = None,
    ) -> Generator[Response[list[SessionJson]]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["people_list"],
        query: Mapping[str, Any],
        limit: int = ...,
        *,
        key: object = None,
    ) -> Generator[Response[list[PersonJson]]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["jobs_list"],
        query: Mapping[str, Any],
        limit: int = ...,
        *,
        key: object = None,
    ) -> Generator[Response[list[JobJson]]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["jobs_next"],
        query: Mapping[str, Any],
        limit: int = ...,
        *,
        key: object = None,
    ) -> Generator[Response[list[SlotJson]]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["runs_list"],
        query: Mapping[str, Any],
        limit: int = ...,
        *,
        key: object = None,
    ) -> Generator[Response[list[RunJson]]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["failed_list"],
        query: Mapping[str, Any],
        limit: int = ...,
        *,
        key: object = None,
    ) -> Generator[Response[list[FailedWorkJson]]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["limits_list"],
        query: Mapping[str, Any],
        limit: int = ...,
        *,
        key: object = None,
    ) -> Generator[Response[list[LimitJson]]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["secrets_list"],
        query: Mapping[str, Any],
        limit: int = ...,
        *,
        key: object = None,
    ) -> Generator[Response[list[SecretJson]]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["holds_list"],
        query: Mapping[str, Any],
        limit: int = ...,
        *,
        key: object = None,
    ) -> Generator[Response[list[HoldJson]]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["nodes_list"],
        query: Mapping[str, Any],
        limit: int = ...,
        *,
        key: object = None,
    ) -> Generator[Response[list[NodeJson]]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["audit_list"],
        query: Mapping[str, Any],
        limit: int = ...,
        *,
        key: object = None,
    ) -> Generator[Response[list[AuditJson]]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["agents_list"],
        query: Mapping[str, Any],
        limit: int = ...,
        *,
        key: object = None,
    ) -> Generator[Response[list[AgentJson]]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["doctor"],
        query: Mapping[str, Any],
        limit: int = ...,
        *,
        key: object = None,
    ) -> Generator[Response[list[DiagnosisJson]]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["ledger"],
        query: Mapping[str, Any],
        limit: int = ...,
        *,
        key: object = None,
    ) -> Generator[Response[list[LedgerRowJson]]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["jobs_versions"],
        query: Mapping[str, Any],
        limit: int = ...,
        *,
        key: object = None,
    ) -> Generator[Response[list[VersionJson]]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["jobs_list_deleted"],
        query: Mapping[str, Any],
        limit: int = ...,
        *,
        key: object = None,
    ) -> Generator[Response[list[KeptJobJson]]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["jobs_run_many", "jobs_change_many"],
        query: Mapping[str, Any],
        limit: int = ...,
        *,
        key: object = None,
    ) -> Generator[Response[list[BatchResultJson]]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["settings_list"],
        query: Mapping[str, Any],
        limit: int = ...,
        *,
        key: object = None,
    ) -> Generator[Response[list[SettingJson]]]: ...
    @overload
    def __call__(
        self,
        operation: Literal["jobs_alerts"],
        query: Mapping[str, Any],
        limit: int = ...,
        *,
        key: object = None,
    ) -> Generator[Response[list[AlertJson]]]: ...
