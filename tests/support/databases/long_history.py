"""Gives one job on SQLite or rqlite many ended runs."""

from support.contracts.making import NOW, SEC


def history_script(job_id: int, runs: int, output_bytes: int = 10, from_us: int = NOW) -> str:
    """Return SQL that adds a failed run with input, an attempt and output for each later second."""
    slots = f"(SELECT {from_us} + (key + 1) * {SEC} AS slot FROM json_each('{[0] * runs}'))"
    return f"""
        INSERT INTO runs (
            slot_us, job_id, trigger_id, project_id, version, state, cause,
            due_us, started_us, finished_us, input
        )
        SELECT slot, id, '', project_id, 1, 'failed', 'schedule', slot, slot, slot, '{{}}'
        FROM {slots} JOIN jobs ON id = {job_id};

        INSERT INTO attempts (slot_us, job_id, trigger_id, attempt, token, node, state, error)
        SELECT slot, {job_id}, '', 1, 1, 'n1', 'failed', '' FROM {slots};

        INSERT INTO output (slot_us, job_id, trigger_id, attempt, start, stream, at_us, data)
        SELECT slot, {job_id}, '', 1, 0, 'stdout', slot, zeroblob({output_bytes}) FROM {slots}
    """
