// Maps a rejected change of the mesh to an HTTP status, an error code and a message.
import type { Refusal } from "#registry/changes/plan/change.ts";

export function errorResponseOf({
  code,
}: Refusal): [status: 400 | 403 | 404 | 409, code: string, message: string] {
  const [status, message] = RESPONSES[code];
  return [status, code, message];
}

const RESPONSES = {
  invalid_resource: [400, "nothing was applied: correct the listed problems"],
  agents_cannot_run: [409, "nothing was applied: older agents or servers cannot enforce all of it"],
  forbidden: [403, "nothing was changed: your roles do not allow all of it"],
  not_found: [404, "there is no such resource: see `meshctl get all`"],
  changed_since: [409, "nothing was undone: undo the later changes first, the newest first"],
  tests_failed: [
    409,
    "nothing was changed: a PolicyTest fails. Correct the change, or update the test in the same change",
  ],
  plan_changed: [
    409,
    "nothing was changed: the deletions or the lost protections differ from the dry run. Run the command again",
  ],
  change_pending: [409, "nothing was changed: another change is pending. Wait, or use --now"],
  unconfirmed: [409, "nothing was changed: this change has a risk that is not confirmed"],
  conflict: [409, "conflict with concurrent changes to the mesh: try again"],
} as const;
