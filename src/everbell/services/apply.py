"""Updates the stored jobs to match a file; applying the same file again changes nothing."""

from everbell.domain.times import DAY_US
from everbell.usecases.files.apply import Planned, apply, plan
from everbell.usecases.files.request import ApplyRequest
from everbell.usecases.files.steps import LOAD_JOBS_MAX, Step, What

__all__ = ["DAY_US", "LOAD_JOBS_MAX", "ApplyRequest", "Planned", "Step", "What", "apply", "plan"]
