# SPDX-License-Identifier: Apache-2.0
"""Lists resource files on the control node, by the rules of `meshctl apply -R` (cli/commands/file-listing.ts)."""

DOCUMENTATION = r"""
name: resource_files
short_description: List the Ironmesh resource files below directories
description:
  - Replaces each directory by the C(.yaml), C(.yml) and C(.json) files in it and in its subdirectories.
  - Follows links, and lists each file once. Warns of hidden entries and other files, which it skips.
  - Fails on a broken link or a directory without resource files, because a prune would delete the missing resources.
author: Ironmesh
options:
  _terms:
    description: Files and directories.
    required: true
"""

RETURN = r"""
_list:
  description: The paths of the files.
  type: list
  elements: path
"""

import os
import re

from ansible.errors import AnsibleError
from ansible.plugins.lookup import LookupBase
from ansible.utils.display import Display

RESOURCE_FILE = re.compile(r"\.(ya?ml|json)$", re.IGNORECASE)
NEVER_RESOURCES = re.compile(r"\.git(ignore|attributes|modules|keep)?|README|LICENSE|CODEOWNERS|.*\.md")


def files_below(directory, seen):
    """`seen` holds the real paths of the visited directories."""
    if os.path.realpath(directory) in seen:
        return
    seen.add(os.path.realpath(directory))
    names = sorted(os.listdir(directory))
    if not names:
        Display().warning("%s is empty: if it is a git submodule, check it out" % directory)
    for name in names:
        path = os.path.join(directory, name)
        is_visible = not name.startswith(".")
        if is_visible and not os.path.exists(path):
            raise AnsibleError("%s is a broken link: repair or remove it" % path)
        if is_visible and os.path.isdir(path):
            yield from files_below(path, seen)
        elif is_visible and os.path.isfile(path) and RESOURCE_FILE.search(name):
            yield path
        elif not NEVER_RESOURCES.fullmatch(name):
            Display().warning("%s is skipped: it is hidden, or not a .yaml, .yml or .json file" % path)


class LookupModule(LookupBase):
    def run(self, terms, variables=None, **kwargs):
        files = {}
        for term in terms:
            path = self.find_file_in_search_path(variables, "files", term, ignore_missing=True)
            if path is None:
                raise AnsibleError("%s does not exist on the control node" % term)
            found = list(files_below(path, set())) if os.path.isdir(path) else [path]
            if not found:
                raise AnsibleError("%s holds no .yaml, .yml or .json file" % path)
            for one in found:
                files.setdefault(os.path.realpath(one), one)
        return list(files.values())
