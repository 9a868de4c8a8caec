"""Keeps an application's new release from starting empty while an earlier one has its jobs.

Deployment tools such as Capistrano unpack each release into ``releases/NAME``, and point the link
``current`` at it. Only that layout shows that two directories are one application. Any other new
directory, or a new container, looks exactly like a first start, which must need no option.
"""

import contextlib
from pathlib import Path
from shlex import quote

from everbell.config.file_facts import read_file_facts
from everbell.domain.errors import ConfigError
from everbell.domain.messages import Do, Message


def refuse_new_database(file: Path) -> None:
    """Raise ConfigError if another release has jobs in its own version of this missing file."""
    earlier = _in_other_release(file.resolve())
    if earlier is None:
        return
    source = quote(f"sqlite:///{earlier}")
    hint = Message(
        t"set EVERBELL_DATABASE_URL to a database outside the releases, stop the application, and"
        t" run `{Do(f'migrate --from {source}')}` in that release; if those jobs are obsolete, move"
        t" that file away"
    )
    raise ConfigError(f"this release would start without the jobs and runs in {earlier}", hint=hint)


def _in_other_release(file: Path) -> Path | None:
    """Return the file with jobs at the same place in another release, the last by name."""
    with contextlib.suppress(OSError):  # a directory that we may not read shows nothing
        for release in file.parents:
            releases = release.parent
            if releases.name != "releases" or not releases.with_name("current").is_symlink():
                continue
            for other in sorted(releases.iterdir(), reverse=True):
                if other == release:  # another worker may have just created our file
                    continue
                other_file = other / file.relative_to(release)
                facts = read_file_facts(other_file)
                if facts is not None and facts.has_jobs and not facts.is_moved:
                    return other_file
    return None
