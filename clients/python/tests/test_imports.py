"""The order of the package's modules."""

import ast
from collections.abc import Iterator
from graphlib import TopologicalSorter
from importlib.util import resolve_name
from pathlib import Path

SOURCE = Path(__file__).parents[1] / "src"
MODULES = {
    ".".join(file.relative_to(SOURCE).with_suffix("").parts).removesuffix(".__init__"): file
    for file in SOURCE.rglob("*.py")
}


def imports_in(node: ast.AST, package: str) -> Iterator[str]:
    """Includes the imports inside functions, and leaves out those under `TYPE_CHECKING`."""
    if isinstance(node, ast.Import):
        yield from (alias.name for alias in node.names)
    elif isinstance(node, ast.ImportFrom):
        module = resolve_name("." * node.level + (node.module or ""), package)
        for alias in node.names:
            yield name if (name := f"{module}.{alias.name}") in MODULES else module

    is_for_types = isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING"
    for child in node.orelse if is_for_types else ast.iter_child_nodes(node):
        yield from imports_in(child, package)


def test_imports_form_no_cycle_at_run_time():
    graph = {
        module: set(imports_in(ast.parse(file.read_bytes()), ".".join(file.parent.relative_to(SOURCE).parts)))
        for module, file in MODULES.items()
    }
    assert "mortarmq.tasks.job" in graph["mortarmq.tasks.task"]
    # It raises a `CycleError` that names the modules.
    TopologicalSorter(graph).prepare()


def test_plain_workers_import_nothing_of_tasks():
    for module, file in MODULES.items():
        if module.startswith(("mortarmq._dispatcher", "mortarmq._handlers", "mortarmq.worker")):
            imports = imports_in(ast.parse(file.read_bytes()), ".".join(file.parent.relative_to(SOURCE).parts))
            assert [it for it in imports if it.startswith("mortarmq.tasks")] == [], module
