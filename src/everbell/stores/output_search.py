"""The condition that spares a search in output the runs that certainly lack its text.

SQL can only compare ASCII as Python folds it. So a chunk of output is also a candidate if it has
other characters or color codes, or ends within a line that the next chunk continues.
"""

from string.templatelib import Template

from everbell.stores.dialect import Dialect

# The columns get other names, so that those of the run need no alias in the condition.
_CHUNKS = """(
    SELECT slot_us AS its_slot, job_id AS its_job, trigger_id AS its_trigger, start, data
    FROM output
)"""
_IS_OF_RUN = "({0}.its_slot, {0}.its_job, {0}.its_trigger) = (slot_us, job_id, trigger_id)"
_HAS_NEXT = f"""EXISTS (
    SELECT 1 FROM {_CHUNKS} later WHERE {_IS_OF_RUN.format("later")} AND later.start > chunk.start
)"""


def may_have_printed(folded: str, dialect: Dialect) -> Template:
    """Return the condition for a run of which some attempt may have printed a case-folded text."""
    wanted = folded.replace("\0", "")
    if dialect.is_sqlite:
        text = "CAST(chunk.data AS TEXT)"
        has_text = t"instr(lower({text:sql}), {wanted})"
        has_color = "instr(chunk.data, x'1b')"
        is_cut = "substr(chunk.data, -1) <> x'0a'"
    else:
        text = "encode(chunk.data, 'escape')"
        has_text = t'strpos(lower({text:sql} COLLATE "C"), {wanted}) > 0'
        has_color = "position(decode('1b', 'hex') IN chunk.data) > 0"
        is_cut = "substr(chunk.data, length(chunk.data)) <> decode('0a', 'hex')"
    # Both forms of the text have another length than its bytes, unless those are plain ASCII.
    is_not_ascii = f"length({text}) <> length(chunk.data)"
    return t"""EXISTS (
        SELECT 1 FROM {_CHUNKS:sql} chunk WHERE {_IS_OF_RUN.format("chunk"):sql}
        AND ({has_text} OR {is_not_ascii:sql} OR {has_color:sql}
            OR ({is_cut:sql} AND {_HAS_NEXT:sql}))
    )"""
