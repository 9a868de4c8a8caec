"""The examples of the README, as the commands that a reader types."""

from support.manual.pages import ROOT, Step, blocks, steps

README = ROOT / "README.md"
FIRST_JOB = "Your first job"
CLUSTER = "A cluster that calls your application"
PYTHON_JOBS = "Jobs in Python"
REPLACE_CRON = "Replace cron on a server"


def examples() -> dict[str, list[Step]]:
    """Return the steps of each example by its heading. A step saves each program that it shows."""
    lines = README.read_text().splitlines()
    steps_by_heading: dict[str, list[Step]] = {}
    for block in blocks(README, "console", "python"):
        if block.info == "checkout":  # `make test` can't run itself
            continue
        headings = [line for line in lines[: block.line] if line.startswith("## ")]
        example = steps_by_heading.setdefault(headings[-1].removeprefix("## "), [])
        if block.language == "python":
            example.append(Step(f"cat > {block.info} <<'EOF'\n{block.text}EOF", block.line))
        else:
            example.extend(steps(block))
    return steps_by_heading
