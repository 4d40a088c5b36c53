"""A Griffe extension. Griffe parses the Python library, without running it, to generate the API reference."""

import re
from typing import Any

import griffe


class Twins(griffe.Extension):
    """Shows `enqueue = blocking(aenqueue)` as a method with the signature and the docstring of `aenqueue`."""

    def on_class_members(self, *, cls: griffe.Class, **_: Any) -> None:
        for name, member in list(cls.members.items()):
            call = (
                re.fullmatch(r"blocking\((\w+)\)", str(member.value)) if isinstance(member, griffe.Attribute) else None
            )
            twin = cls.members.get(call[1]) if call else None
            if isinstance(twin, griffe.Function):
                method = griffe.Function(name, parameters=twin.parameters, returns=twin.returns)
                method.docstring, method.lineno = twin.docstring, (twin.lineno or 1) - 1
                twin.docstring = griffe.Docstring(f"The `async` form of `{name}`.", parent=twin)
                cls.set_member(name, method)
