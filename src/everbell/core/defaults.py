"""What the settings of a node mean for jobs that leave a field out."""

from everbell.config.schema import Settings
from everbell.domain.attempts.retries import Defaults
from everbell.domain.jobs.policies import Retry


def job_defaults(settings: Settings) -> Defaults:
    """Return the node's defaults for settings that a job leaves out."""
    execution = settings.execution
    return Defaults(
        http_timeout_s=execution.http_timeout,
        process_timeout_s=execution.process_timeout,
        retry=Retry(max=execution.retry_max, delay_s=execution.retry_delay),
        max_crashes=settings.engine.max_crashes,
    )
