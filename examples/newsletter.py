"""A Flask application with a fixed job, a schedule for each user, and reminders.

    gunicorn --workers 2 newsletter:web
    curl -X PUT 'localhost:8000/users/42/digest?when=monday+at+08:00&zone=Europe/Stockholm'
    curl -X POST 'localhost:8000/users/42/reminders?when=tomorrow+09:00&text=Renew'

It has no sign-in, and it writes its mails to the file ``outbox.txt``.
"""

from pathlib import Path

from flask import Flask, current_app, request

from everbell import Everbell, EverbellError, context, cron

web = Flask(__name__)
web.config["OUTBOX"] = "outbox.txt"
jobs = Everbell("newsletter", retry=3)


@jobs.around
def in_flask(_run):
    with web.app_context():
        yield


def send(to, text):
    # A mail service can use the id of the run to ignore a repeated attempt.
    with Path(current_app.config["OUTBOX"]).open("a") as outbox:
        outbox.write(f"{context().run_id} to {to}: {text!r}\n")


@jobs.job("0 6 * * *")
def statistics():
    """Tell the editors how many users get a digest."""
    send("editors", f"subscribers: {len(digest.schedules.list_sync())}")


@jobs.job(overlap="queue")
def digest(user):
    """Send one user's digest."""
    send(user, "your digest")


@jobs.job(overlap="allow")
def reminder(user, text):
    """Send one reminder."""
    send(user, text)


@web.put("/users/<int:user>/digest")
def subscribe(user):
    when = cron(request.args["when"], request.args.get("zone", "UTC"))
    return {"next": digest.schedules.set_sync(user, when, user=user).next_run}


@web.delete("/users/<int:user>/digest")
def unsubscribe(user):
    return {"removed": digest.schedules.remove_sync(user)}


@web.post("/users/<int:user>/reminders")
def remind(user):
    run = reminder.run_at_sync(request.args["when"], user=user, text=request.args["text"])
    return {"run": run.id}


@web.errorhandler(EverbellError)
def explain(error):
    return {"error": error.message, "hint": error.hint}, error.status


jobs.start_background()
