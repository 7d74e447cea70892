"""The parts of the package import each other in one direction, as docs/reference/source-map.md describes."""

import ast
from graphlib import TopologicalSorter
from importlib.util import resolve_name

from conftest import ROOT

SOURCE = ROOT / "python/src"
LAYERS = [
    [],  # the private modules that no other layer names: values, errors and settings
    ["_sender"],
    ["_admin", "_app", "_children", "_task"],
    ["_worker"],
    ["_inline"],
    ["", "__main__", "django", "otel", "outbox", "step", "testing"],
]
"""A module may import its own layer and earlier ones."""


def layer_of(module):
    part = module.removeprefix("leasemq").lstrip(".").partition(".")[0]
    return next((i for i, parts in enumerate(LAYERS) if part in parts), 0)


def read_imports():
    """Returns the modules of the package that each module imports, including within functions."""
    paths = {
        ".".join(path.relative_to(SOURCE).with_suffix("").parts).removesuffix(".__init__"): path
        for path in SOURCE.glob("leasemq/**/*.py")
    }
    imports = {}
    for module, path in paths.items():
        package, names = ".".join(path.relative_to(SOURCE).parent.parts), set()
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Import):
                names |= {alias.name for alias in node.names}
            elif isinstance(node, ast.ImportFrom):
                base = resolve_name("." * node.level + (node.module or ""), package)
                names |= {f"{base}.{a.name}" if f"{base}.{a.name}" in paths else base for a in node.names}
        imports[module] = names & paths.keys()
    return imports


def test_no_module_imports_a_later_layer():
    imports = read_imports()
    assert "leasemq._sender.sender" in imports["leasemq._app"]
    assert [(module, name) for module in imports for name in imports[module] if layer_of(name) > layer_of(module)] == []


def test_the_worker_does_not_import_the_sender():
    imports = read_imports()
    of_worker = {name for module in imports if module.startswith("leasemq._worker") for name in imports[module]}
    assert [name for name in of_worker if name.startswith("leasemq._sender")] == []


def test_imports_have_no_cycle():
    TopologicalSorter(read_imports()).prepare()  # raises CycleError
