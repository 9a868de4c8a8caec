"""Gives a project from before 2.0 the hosts that its jobs call, as its first list.

Its stored jobs aren't confined, so they work without the list. But its keys must also be able to
edit them, and to add more jobs for the same hosts. We can't tell here whether a name is private, so
all names are listed.
"""

import contextlib
from collections.abc import AsyncIterator, Collection, Mapping

from everbell.core.lookup import all_jobs
from everbell.domain.address_policy import Kind, kind_of
from everbell.domain.errors import NotFoundError, RefusedError, StoreError
from everbell.domain.jobs.definition import Definition
from everbell.domain.projects.private_hosts import (
    NO_HOSTS,
    host_of_url,
    plain_address,
    secrets_in_hosts,
    urls_of,
    with_secrets,
)
from everbell.domain.secrets.secrets import unseal
from everbell.ports.store import JobFilter
from everbell.usecases.context import LOCAL, Services
from everbell.usecases.jobs import kept_definitions


async def list_for_all_projects(services: Services) -> None:
    """Give each project its first list. A node does that in the background, at its start.

    That is soon after the upgrade, so an administrator's later jobs add nothing to a list.
    """
    with contextlib.suppress(StoreError):  # `stored_hosts` makes up for it when a list is needed
        for project_id in await services.store.projects_without_host_list():
            with contextlib.suppress(NotFoundError):  # it was deleted meanwhile
                await _add_first_list(services, project_id)


async def stored_hosts(
    services: Services, project_id: int, among: Collection[str] | None = None
) -> frozenset[str]:
    """Return a project's hosts, after storing its first list if it has none.

    With ``among``, only those are returned. Raises NotFoundError.
    """
    lists = await services.store.host_lists([project_id], among)
    if project_id not in lists:
        await _add_first_list(services, project_id)
        lists = await services.store.host_lists([project_id], among)
    return lists.get(project_id, NO_HOSTS).hosts


async def _add_first_list(services: Services, project_id: int) -> None:
    hosts = await called_hosts(services, project_id)
    await services.store.add_host_list(project_id, hosts, services.clock.now_us())


async def called_hosts(services: Services, project_id: int) -> set[str]:
    """Return the hosts that a project's jobs call, except public IP addresses."""
    urls = set[str]()
    secret_names = set[str]()
    async for definition in _definitions(services, project_id):
        urls |= urls_of(definition)
        secret_names |= secrets_in_hosts(definition)
    return await hosts_of(services, project_id, urls, secret_names)


async def hosts_of(
    services: Services,
    project_id: int,
    urls: Collection[str],
    secret_names: set[str],
    new_values: Mapping[str, str] | None = None,
) -> set[str]:
    """Return the hosts of URLs, except public IP addresses. These secrets decide some of them.

    ``new_values`` take the place of stored secrets.
    """
    values = await _secret_values(services, project_id, secret_names) if secret_names else {}
    values.update(new_values or {})
    hosts = {host_of_url(with_secrets(url, values)) for url in urls}
    return {host for host in hosts if host and not _is_plainly_public(host)}


async def _definitions(services: Services, project_id: int) -> AsyncIterator[Definition]:
    """Yield a project's jobs, and the deleted ones that can still be brought back."""
    async for job in all_jobs(services.store, JobFilter(project_ids=(project_id,))):
        yield job.definition
    for kept in await services.store.list_deleted_jobs(project_id, 0):
        for deleted in await kept_definitions.find(services, kept.job_id, project_id):
            if definition := await kept_definitions.read(services, LOCAL, deleted):
                yield definition


async def _secret_values(services: Services, project_id: int, names: set[str]) -> dict[str, str]:
    project = await services.store.get_project(project_id)
    values = {}
    for secret in await services.store.read_secrets(project_id, names):
        with contextlib.suppress(RefusedError):  # no key decrypts it, so no job calls its host
            values[secret.name] = await services.offload.run(
                unseal, services.keys_of_values, secret, project.uuid
            )
    return values


def _is_plainly_public(host: str) -> bool:
    address = plain_address(host)
    return address is not None and kind_of(address) is Kind.GLOBAL
