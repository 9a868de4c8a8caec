"""Every engine obeys the port."""

from support import contracts


class TestDefinitions(contracts.DefinitionsContract):
    """See the contract."""


class TestJobs(contracts.JobsContract):
    """See the contract."""


class TestChanges(contracts.ChangesContract):
    """See the contract."""


class TestClaims(contracts.ClaimsContract):
    """See the contract."""


class TestQueue(contracts.QueueContract):
    """See the contract."""


class TestFutureRuns(contracts.FutureRunsContract):
    """See the contract."""


class TestWaiting(contracts.WaitingContract):
    """See the contract."""


class TestRetries(contracts.RetriesContract):
    """See the contract."""


class TestLedger(contracts.LedgerContract):
    """See the contract."""


class TestRecovery(contracts.RecoveryContract):
    """See the contract."""


class TestHistory(contracts.HistoryContract):
    """See the contract."""


class TestExpiry(contracts.ExpiryContract):
    """See the contract."""


class TestResults(contracts.ResultsContract):
    """See the contract."""


class TestFilters(contracts.FiltersContract):
    """See the contract."""


class TestBulk(contracts.BulkContract):
    """See the contract."""


class TestCluster(contracts.ClusterContract):
    """See the contract."""


class TestAudit(contracts.AuditContract):
    """See the contract."""


class TestDeletedJobs(contracts.DeletedJobsContract):
    """See the contract."""


class TestSummaries(contracts.SummariesContract):
    """See the contract."""


class TestPlannedHolds(contracts.PlannedHoldsContract):
    """See the contract."""


class TestPrivateHosts(contracts.PrivateHostsContract):
    """See the contract."""


class TestSecrets(contracts.SecretsContract):
    """See the contract."""


class TestSharing(contracts.SharingContract):
    """``set_limit``, ``list_limits``, ``delete_limit``, and ``then``."""


class TestPlacement(contracts.PlacementContract):
    """See the contract."""


class TestRewind(contracts.RewindContract):
    """See the contract."""


class TestRules(contracts.RulesContract):
    """See the contract."""


class TestNeeds(contracts.NeedsContract):
    pass


class TestOwedSlots(contracts.OwedSlotsContract):
    """See the contract."""


class TestWork(contracts.WorkContract):
    """See the contract."""
