"""The error that is shown without a traceback."""


class CompareError(Exception):
    """Something is missing, or a system has failed."""
