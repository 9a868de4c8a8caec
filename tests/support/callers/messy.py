"""Real jobs with long names and long errors, and a check for text that is cut off."""

from support.processes.nodes import until

SYNC = "sync-uploads-to-the-backup-server-in-the-second-data-center-every-night"
DUMP = "flock_n_run_lock_queue.lock_usr_local_bin_process_queue.sh_all_customers"
HELD = "weekly report of open invoices for the accounting team (Zürich)"
MISSING = "/srv/uploads/" + "a-folder-with-a-long-name/" * 5

CUT_OFF = """() => {
  const found = [], page = document.documentElement;
  if (page.scrollWidth > page.clientWidth) found.push("the page is too wide");
  const texts = document.createTreeWalker(document.querySelector("main"), NodeFilter.SHOW_TEXT);
  while (texts.nextNode()) {
    const text = texts.currentNode, range = new Range(), owner = text.parentElement;
    if (!text.data.trim() || owner.closest(".vh, svg, select, .log")) continue;
    if (!owner.checkVisibility()) continue;
    range.selectNodeContents(text);
    const { left, right } = range.getBoundingClientRect();
    for (let it = owner; it; it = it.parentElement) {
      if (getComputedStyle(it).overflowX === "visible") continue;
      const box = it.getBoundingClientRect();
      const isCut = it.scrollWidth > it.clientWidth || left < box.left - 1 || right > box.right + 1;
      if (isCut) found.push(text.data.slice(0, 80));
    }
  }
  return found;
}"""
"""Returns the visible texts of a page that don't fit into what contains them."""


def add_jobs(cli):
    """Create the jobs on a running node, and return the id of a run that has failed."""
    script = f"echo comparing; printf '10%%\\r' >&2; ls {MISSING}"
    cli("job", "create", SYNC, "--cron", "10,40 1-5,20-23 * * mon-sat", "--", "sh", "-c", script)
    cli("job", "create", DUMP, "--every", "1h", "--park-after", "1", "--", "cat", MISSING)
    cli("job", "create", HELD, "--every", "1d", "--", "true")
    cli("hold", "job", HELD, "--reason", "until the new price list is loaded")
    for name in (DUMP, SYNC):
        cli("job", "run", name, "--wait")
    failed = ("run", "list", "--job", SYNC, "--state", "failed", "-o", "name")
    return until(lambda: cli(*failed).split(), 120, "the failure")[0]
