"""What the manual's "Manage jobs from your code" offers in `everbell.services`."""

NAMES_BY_MODULE = {
    "context": "LOCAL",
    "holds": "End add list_all pausing release",
    "jobs": "change create delete get list_all resolve set_enabled",
    "runs": "attempts cancel get list_all output retry retry_downstream trigger",
    "secrets": "delete get list_all put rotate users",
}
SERVICE_NAMES = {
    f"everbell.services.{module}.{name}"
    for module, names in NAMES_BY_MODULE.items()
    for name in names.split()
}
