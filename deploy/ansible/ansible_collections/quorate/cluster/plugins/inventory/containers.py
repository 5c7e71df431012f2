"""Turns `quoratectl container list` into hosts and groups.

Any operator of the cluster chooses names and annotations, and Ansible runs with the rights of whoever calls it. So no
text of the cluster may become a template, the name of a variable, or the name of another source's host or group.
"""

from __future__ import annotations

import json
import re
import subprocess
from typing import Any

from ansible.errors import AnsibleParserError
from ansible.inventory.data import InventoryData
from ansible.parsing.dataloader import DataLoader
from ansible.plugins.inventory import BaseInventoryPlugin
from ansible.utils.unsafe_proxy import wrap_var

DOCUMENTATION = """
name: containers
short_description: List the containers of a Quorate cluster
description:
  - Reads a file whose name ends with C(quorate.yml) or C(quorate.yaml).
  - C(quoratectl) must be on the PATH. It uses its login, or C(QUORATE_SERVERS) and C(QUORATE_TOKEN).
  - Each container becomes the host C(NAME.quorate), which the connection C(quorate.cluster.exec) reaches by its id.
  - The groups are C(quorate), C(quorate_node_NODE), C(quorate_state_STATE) and C(quorate_annotation_KEY_VALUE), with
    C(_) for every character but ASCII letters and digits.
  - The variables are C(quorate_name), C(quorate_node), C(quorate_state) and C(quorate_annotations). They are never
    evaluated as templates.
author: Quorate developers
options:
  plugin:
    description: Name of this plugin.
    required: true
    choices: [quorate.cluster.containers]
"""

EXAMPLES = """
# quorate.yml
plugin: quorate.cluster.containers
"""


class InventoryModule(BaseInventoryPlugin):
    """The containers of the cluster that `quoratectl` reaches."""

    NAME = "quorate.cluster.containers"

    def verify_file(self, path: str) -> bool:
        """Return whether the file is meant for this plugin."""
        return path.endswith(("quorate.yml", "quorate.yaml"))

    def parse(self, inventory: InventoryData, loader: DataLoader, path: str, cache: bool = True) -> None:
        """Add all containers to the inventory."""
        super().parse(inventory, loader, path, cache)
        self._read_config_data(path)  # type: ignore[no-untyped-call]
        inventory.add_group("quorate")
        for container in list_containers():
            add_container(inventory, container)


def list_containers() -> list[dict[str, Any]]:
    """Return the containers as the API has them. `quoratectl` joins the pages."""
    try:
        listing = subprocess.run(["quoratectl", "container", "list", "-o", "json"], capture_output=True, check=False)
    except OSError as error:
        raise AnsibleParserError(f"cannot run quoratectl: {error}") from None
    if listing.returncode != 0:
        raise AnsibleParserError(f"cannot list the containers: {listing.stderr.decode(errors='replace')}")
    containers: list[dict[str, Any]] = json.loads(listing.stdout)["containers"]
    return containers


def add_container(inventory: InventoryData, container: dict[str, Any]) -> None:
    """Add a host with its variables and groups."""
    name, annotations = container["spec"]["name"], container["spec"]["annotations"]
    node = (container.get("assignment") or {}).get("node")
    state = container["state"].removeprefix("CONTAINER_STATE_").lower()

    # Without the suffix, a container named `localhost` or `all` would receive the tasks of other hosts.
    host = inventory.add_host(f"{identifier(name, '-')}.quorate", "quorate")
    variables = {
        "ansible_connection": "quorate.cluster.exec",
        "ansible_host": f"@{container['id']}",
        "quorate_name": name,
        "quorate_node": node,
        "quorate_state": state,
        "quorate_annotations": annotations,
    }
    for variable, value in variables.items():
        inventory.set_variable(host, variable, wrap_var(value))

    groups = [f"state_{state}", *(f"annotation_{key}_{value}" for key, value in annotations.items())]
    if node:
        groups.append(f"node_{node}")
    for group in groups:
        inventory.add_host(host, inventory.add_group(f"quorate_{identifier(group, '_')}"))


def identifier(text: str, separator: str) -> str:
    """Return the text with only ASCII letters, digits and the separator, so that it is no template and no path."""
    return re.sub("[^A-Za-z0-9]", separator, text)
