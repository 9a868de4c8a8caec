"""The store's contract: a test for every requirement of ``everbell.ports.store``.

A store is tested with a fixture ``store`` (empty and new) and a subclass of each class here::

    class TestClaims(ClaimsContract): ...
"""

from support.contracts.audit import AuditContract
from support.contracts.bulk import BulkContract
from support.contracts.changes import ChangesContract
from support.contracts.claims import ClaimsContract
from support.contracts.cluster import ClusterContract
from support.contracts.definitions import DefinitionsContract
from support.contracts.deleted_jobs import DeletedJobsContract
from support.contracts.expiry import ExpiryContract
from support.contracts.filters import FiltersContract
from support.contracts.future_runs import FutureRunsContract
from support.contracts.history import HistoryContract
from support.contracts.jobs import JobsContract
from support.contracts.ledger import LedgerContract
from support.contracts.needs import NeedsContract
from support.contracts.owed_slots import OwedSlotsContract
from support.contracts.placement import PlacementContract
from support.contracts.planned_holds import PlannedHoldsContract
from support.contracts.private_hosts import PrivateHostsContract
from support.contracts.queue import QueueContract
from support.contracts.recovery import RecoveryContract
from support.contracts.results import ResultsContract
from support.contracts.retries import RetriesContract
from support.contracts.rewind import RewindContract
from support.contracts.rules import RulesContract
from support.contracts.secrets import SecretsContract
from support.contracts.sharing import SharingContract
from support.contracts.summaries import SummariesContract
from support.contracts.waiting import WaitingContract
from support.contracts.work import WorkContract

__all__ = [
    "AuditContract",
    "BulkContract",
    "ChangesContract",
    "ClaimsContract",
    "ClusterContract",
    "DefinitionsContract",
    "DeletedJobsContract",
    "ExpiryContract",
    "FiltersContract",
    "FutureRunsContract",
    "HistoryContract",
    "JobsContract",
    "LedgerContract",
    "NeedsContract",
    "OwedSlotsContract",
    "PlacementContract",
    "PlannedHoldsContract",
    "PrivateHostsContract",
    "QueueContract",
    "RecoveryContract",
    "ResultsContract",
    "RetriesContract",
    "RewindContract",
    "RulesContract",
    "SecretsContract",
    "SharingContract",
    "SummariesContract",
    "WaitingContract",
    "WorkContract",
]
