"""Turns scenarios into tests.

A scenario is an async function that takes a harness, such as a simulated cluster. A runner builds
that harness on a loop with virtual time, awaits the scenario, and cleans up. pytest's own loop
can't be used for that, because it waits in real time.
"""

import functools
import inspect


def as_test(scenario, runner):
    """Return a plain test that calls ``runner(bound_scenario, arguments)``.

    The runner provides the scenario's first parameter. pytest provides the others, which are
    fixtures and parameters as usual; ``arguments`` has them by name. The test returns the
    runner's result, so a helper can call it to compare two plays of a scenario.
    """

    @functools.wraps(scenario)
    def test(**arguments):
        return runner(functools.partial(scenario, **arguments), arguments)

    _harness, *parameters = inspect.signature(scenario).parameters.values()
    test.__signature__ = inspect.Signature(parameters)
    return test
