"""Chooses templates from statements.py, and fills them in for a session."""

import re

from session import Session
from statements import LIST_STATEMENTS, PINS, READS, SETTINGS, TOPICS
from twins import CLIENTS

PLACEHOLDER = re.compile(r"\$([a-z]+)")


def choose(session: Session, is_pipelined: bool = False) -> str:
    """A template from one of the round's topics. Reads are always among them, because they reveal the session's state."""
    topic = session.random.choice(session.plan.topics)
    if session.chance(0.25):
        return session.random.choice(READS)
    if topic in PINS and session.chance(0.3):
        # The pool has a documented limitation: in the middle of a pipeline, `pg_prepared_statements` can be incomplete.
        return session.random.choice([each for each in PINS[topic][1] if not (is_pipelined and each == LIST_STATEMENTS)])
    return session.random.choice(TOPICS.get(topic, TOPICS["writes"]))


def arguments(session: Session) -> dict[str, str]:
    choice = session.random.choice
    setting = choice(list(SETTINGS))
    value = choice(SETTINGS[setting])
    return {
        "session": str(session.number),
        "turn": str(session.turn),
        "client": str(session.client),
        "own": f"{choice(('serial', 'identity'))}_{session.client}",
        "other": f"serial_{(session.client + session.random.randrange(1, CLIENTS)) % CLIENTS}",
        "number": str(session.random.randrange(100)),
        "word": choice(("red", "green", "blue")),
        "long": "x" * (70_000 if session.chance(0.05) else 10),
        "setting": setting,
        "standard": "work_mem" if "." in setting else setting,
        "value": value,
        "list": value if setting == "search_path" else f"'{value}'",
    }


def literal(session: Session, template: str) -> str:
    values = arguments(session)
    return PLACEHOLDER.sub(
        lambda name: text if (text := values[name[1]]).isdigit() and name[1] != "value" else f"'{text}'", template.format_map(values)
    )


def bound(session: Session, template: str) -> tuple[str, list[str]]:
    """The text with numbered parameters, and their values."""
    values, names = arguments(session), list(dict.fromkeys(PLACEHOLDER.findall(template)))
    return PLACEHOLDER.sub(lambda name: f"${names.index(name[1]) + 1}", template.format_map(values)), [values[name] for name in names]
