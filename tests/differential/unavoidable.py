"""The only differences that the test accepts. A fault of the proxy never belongs here.

Each applies only to the requests for which the script names it, except for `UNLISTED`.
"""

from collections.abc import Callable
from typing import NamedTuple

from wire import Message, columns, fields


class Unavoidable(NamedTuple):
    reason: str
    # Takes the direct message and the pooled one.
    explains: Callable[[Message, Message], bool]
    # The rest of the answer cannot be compared.
    shifts_rest: bool = False


def is_other_value(direct: Message, pooled: Message) -> bool:
    return direct.kind == pooled.kind == "D"


def is_other_process(direct: Message, pooled: Message) -> bool:
    return direct.kind == pooled.kind and (direct.kind == "K" or (direct.kind == "A" and direct.body[4:] == pooled.body[4:]))


def is_empty_or_null(direct: Message, pooled: Message) -> bool:
    return is_other_value(direct, pooled) and {*columns(direct), *columns(pooled)} == {None, b""}


def is_undefined(direct: Message, pooled: Message) -> bool:
    return direct.kind == "D" and pooled.kind == "E" and fields(pooled)["C"] == "55000"


def is_not_described(direct: Message, pooled: Message) -> bool:
    return direct.kind == "t" and pooled.kind == "E" and fields(pooled)["C"] == "25P02"


def is_unlisted(direct: Message, _pooled: Message) -> bool:
    """Only `EXECUTE` changes its columns in this test, when its plan comes or goes."""
    return direct.kind == "D" and "pg_prepared_statements" in direct.sql and (columns(direct)[-1] or b"").startswith(b"EXECUTE")


PROCESS_ID = Unavoidable("The process ID in the login and in a notification is another one.", is_other_process)
EMPTY_SETTING = Unavoidable("A custom setting without a value is empty instead of unset, or the reverse.", is_empty_or_null)
CACHED_VALUE = Unavoidable("A sequence with CACHE returns the values that the server connection has cached.", is_other_value)
LATE_RANDOM = Unavoidable("A seed does not determine random() after its transaction.", is_other_value)
LATE_CURRVAL = Unavoidable("currval and lastval can fail with 55000 after the transaction that drew the value.", is_undefined)
# This is a case of the last one. It is counted separately, because the pool tries to keep it rare.
NEXT_CURRVAL = Unavoidable(
    "currval and lastval can fail with 55000 in the first statement after the transaction that drew the value.", is_undefined
)
LATE_DESCRIBE = Unavoidable("Describe can fail in a failed transaction, where nothing can be prepared.", is_not_described)
UNLISTED = Unavoidable("pg_prepared_statements lacks a statement that would now have other columns.", is_unlisted, shifts_rest=True)
