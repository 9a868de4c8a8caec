"""Uses SQL on a SQLite store, to change or see what none of the store's methods can."""

from everbell.domain.run import Run
from everbell.domain.runs.states import State
from everbell.stores import rows
from everbell.stores.sqlite import SqliteStore


async def execute(store: SqliteStore, statement: str, *values: object) -> None:
    """Run one statement that writes. Fails if it changes no row, which would prove nothing."""

    def change(cursor):
        cursor.execute(statement, values)
        return cursor.connection.changes()

    changed_rows = await store._writer.call(change)
    assert changed_rows, statement


async def put_back(store: SqliteStore, run: Run) -> None:
    """Overwrite a run's row with an earlier state, as if the database had lost the later writes."""
    values = rows.run_values(run)
    marks = ", ".join("?" for _ in values)
    statement = f"UPDATE runs SET ({rows.RUN}) = ({marks}) WHERE ({rows.KEY}) = (?, ?, ?)"
    await execute(store, statement, *values, *rows.key_of(run))


async def record_transitions(store: SqliteStore, transitions: list[tuple[State, State]]) -> None:
    """From now on, append the old and the new state to the list whenever a run's state changes."""

    def record(old, new):
        transitions.append((old, new))

    def add_trigger(cursor):
        cursor.connection.create_scalar_function("record_transition", record)
        cursor.execute(
            "CREATE TEMP TRIGGER transitions AFTER UPDATE OF state ON runs"
            " WHEN old.state <> new.state"
            " BEGIN SELECT record_transition(old.state, new.state); END"
        )

    await store._writer.call(add_trigger)
