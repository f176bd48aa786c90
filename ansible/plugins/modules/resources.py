#!/usr/bin/python
# SPDX-License-Identifier: Apache-2.0
"""Applies resource files with meshctl, and prunes the resources that an earlier run applied."""

DOCUMENTATION = r"""
module: resources
short_description: Apply and prune Ironmesh resources
description:
  - Applies the resources of all files in one transaction.
  - Then deletes each resource that an earlier run applied for I(resource_set) and that is no longer in the files. Other resources stay.
  - In check mode the config server validates the resources in a dry run.
author: Ironmesh
options:
  names:
    description: The names of the files, for error messages.
    type: list
    elements: str
    required: true
  contents:
    description: The YAML or JSON text of each file, in the order of I(names).
    type: list
    elements: str
    required: true
  resource_set:
    description: The name of this list of files. Playbooks with different lists need different names.
    type: str
    required: true
  record:
    description: The JSON file that lists the resources that this module has applied, by resource set.
    type: path
    required: true
  context_file:
    description: The file in which C(meshctl login) stored the operator's context.
    type: path
    required: true
  executable:
    description: The path of C(meshctl).
    type: path
    required: true
"""

EXAMPLES = r"""
- name: Apply one file
  ironmesh.mesh.resources:
    names: [mesh.yaml]
    contents: ["{{ lookup('ansible.builtin.file', 'mesh.yaml') }}"]
    resource_set: default
    record: /var/lib/ironmesh/ansible-resources.json
    context_file: /etc/ironmesh/operator.json
    executable: /usr/local/bin/meshctl
"""

RETURN = r"""
changes:
  description: Maps each changed resource (GROUP/KIND/NAMESPACE/NAME) to C(created), C(configured) or C(deleted).
  type: dict
  returned: success
record:
  description: The content of the file I(record) after this run.
  type: dict
  returned: success
"""

import json
import os

from ansible.module_utils.basic import AnsibleModule


def ref_of(resource):
    """Returns GROUP/KIND/NAMESPACE/NAME, the form that `meshctl apply` prints."""
    group = resource["apiVersion"].rpartition("/")[0]
    return "/".join([group, resource["kind"], resource["metadata"]["namespace"], resource["metadata"]["name"]])


def is_record(value):
    return isinstance(value, dict) and all(isinstance(refs, list) and all(isinstance(ref, str) for ref in refs) for refs in value.values())


class Resources:
    def __init__(self, module):
        self.module = module
        self.record = module.params["record"]
        # Temporary path -> name on the control node. Paths are numbered, because two files can have the same base name.
        self.files = {}
        for index, (name, text) in enumerate(zip(module.params["names"], module.params["contents"])):
            path = os.path.join(module.tmpdir, "%d.yaml" % index)
            with open(path, "w", encoding="utf-8") as file:
                file.write(text)
            self.files[path] = name

    def run(self, *args, data=None):
        """Runs meshctl. Returns its exit code, output and errors. The errors name the user's files."""
        environment = {"IRONMESH_CONFIG": self.module.params["context_file"]}
        code, out, err = self.module.run_command([self.module.params["executable"], *args], data=data, environ_update=environment)
        for path, name in self.files.items():
            err = err.replace(path, name)
        return code, out, err.strip()

    def query(self, *args):
        """Returns the parsed output of meshctl and its warnings. Fails the task if meshctl fails."""
        code, out, err = self.run(*args, "-o", "json")
        if code != 0:
            self.module.fail_json(msg="meshctl %s failed: %s" % (args[0], err))
        return json.loads(out), [line for line in err.splitlines() if "warning:" in line]

    def apply(self, flag):
        """Returns the change of each resource in the files, and the warnings."""
        if not self.files:
            return {}, []
        response, warnings = self.query("apply", flag, *["--filename=" + path for path in self.files])
        return {result["ref"]: result["change"] for result in response["results"]}, warnings

    def delete(self, resources):
        """The server rejects deleting a resource that another one needs, so this retries while any deletion succeeds."""
        while resources:
            results = [(one, self.run("delete", "--ignore-not-found", "-f", "-", data=json.dumps(one))) for one in resources]
            failed = [(one, err) for one, (code, _out, err) in results if code != 0]
            if len(failed) == len(resources):
                self.module.fail_json(msg="\n".join("cannot delete %s: %s" % (ref_of(one), err) for one, err in failed))
            resources = [one for one, _err in failed]

    def read_record(self):
        try:
            with open(self.record, encoding="utf-8") as file:
                record = json.load(file)
        except FileNotFoundError:
            return {}
        except ValueError:
            record = None
        if not is_record(record):
            self.module.fail_json(msg="%s is not a JSON object of resource lists. Restore it, or remove it to prune nothing." % self.record)
        return record

    def write_record(self, record):
        draft = os.path.join(self.module.tmpdir, "record")
        with open(draft, "w", encoding="utf-8") as file:
            json.dump(record, file, indent=4, sort_keys=True)  # as to_nice_json writes the other servers' copies
        self.module.atomic_move(draft, self.record)
        os.chmod(self.record, 0o600)


def main():
    module = AnsibleModule(
        argument_spec={
            "names": {"type": "list", "elements": "str", "required": True},
            # Keeps the text of the files out of the host's journal.
            "contents": {"type": "list", "elements": "str", "required": True, "no_log": True},
            "resource_set": {"type": "str", "required": True},
            "record": {"type": "path", "required": True},
            "context_file": {"type": "path", "required": True},
            "executable": {"type": "path", "required": True},
        },
        supports_check_mode=True,
    )
    if len(module.params["names"]) != len(module.params["contents"]):
        module.fail_json(msg="names and contents must have the same length")
    if module.check_mode and not os.path.exists(module.params["context_file"]):
        module.warn("The dry run of the resources was skipped, because the config server is not set up yet.")
        module.exit_json(changed=bool(module.params["names"]), changes={}, record={})

    resources = Resources(module)
    name = module.params["resource_set"]
    record = resources.read_record()
    previous = set(record.get(name, []))
    of_other_sets = {ref for other, refs in record.items() if other != name for ref in refs}
    wanted, warnings = resources.apply("--dry-run")
    for ref in sorted(ref for ref, change in wanted.items() if change != "created" and ref not in previous | of_other_sets):
        module.warn("%s already exists. The resource set %s now manages it, and deletes it when it leaves the files." % (ref, name))
    dropped = previous - set(wanted) - of_other_sets
    stored = resources.query("get", "all")[0]["items"] if dropped else []
    stale = [one for one in stored if ref_of(one) in dropped]

    if not module.check_mode:
        # Record new resources first, so that a later run can prune them even if this run is interrupted.
        resources.write_record({**record, name: sorted(previous | set(wanted))})
        # Apply before deleting, so that a renamed policy is always enforced.
        wanted, warnings = resources.apply("--wait")
        resources.delete(stale)
        record[name] = sorted(wanted)
        resources.write_record(record)

    for warning in warnings:
        module.warn(warning)
    changes = {ref: change for ref, change in wanted.items() if change != "unchanged"}
    changes.update({ref_of(one): "deleted" for one in stale})
    summary = "".join("%s %s\n" % pair for pair in sorted(changes.items()))
    module.exit_json(changed=bool(changes), changes=changes, record=record, diff={"prepared": summary})


if __name__ == "__main__":
    main()
