"""The rules for *work*: a job's slot or a request, which has one id, and is done or not. Pure."""
