"""Functions that are jobs."""

from django.contrib.auth.models import User

from everbell.django import around, scheduled


@around
def show_result(run):
    result = yield
    if ":" in run.job:
        print(run.job, "returned", result)


@scheduled("*/5 * * * *")
def count_users(minimum=0):
    """Count the users."""
    print("counting")
    return User.objects.count() + minimum


@scheduled()
async def count_async():
    return await User.objects.acount()


@scheduled(name="count-users-outside", mode="subprocess", kwargs={"minimum": 10})
def count_outside(minimum):
    return User.objects.count() + minimum


def remind(user, *, about, context):
    """Only tests make it a job, because it needs arguments."""


async def remind_async(user, context):
    """The same, as a coroutine."""


async def name_job(context):
    return context.job
