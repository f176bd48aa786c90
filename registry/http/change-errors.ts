// Maps a rejected change of the mesh to an HTTP status, an error code and a message.
import type { Refusal } from "#registry/changes/plan/change.ts";

export function errorResponseOf({
  code,
}: Refusal): [status: 400 | 403 | 404 | 409, code: string, message: string] {
  switch (code) {
    case "invalid_resource":
      return [400, code, "nothing was applied: correct the listed problems"];
    case "agents_cannot_run":
      return [409, code, "nothing was applied: connected agents cannot enforce all of it"];
    case "forbidden":
      return [403, code, "nothing was changed: your roles do not allow all of it"];
    case "not_found":
      return [404, code, "there is no such resource: see `meshctl get all`"];
    case "changed_since":
      return [409, code, "nothing was undone: undo the later changes first, the newest first"];
    case "tests_failed":
      return [
        409,
        code,
        "nothing was changed: a PolicyTest fails. Correct the change, or update the test in the same change",
      ];
    case "plan_changed":
      return [
        409,
        code,
        "nothing was changed: the deletions or the opened workloads differ from the dry run. Run the command again",
      ];
    case "change_pending":
      return [409, code, "nothing was changed: another change is pending. Wait, or use --now"];
    case "unconfirmed":
      return [
        409,
        code,
        "nothing was changed: this change breaks live calls. Confirm that with --yes",
      ];
    case "conflict":
      return [409, code, "conflict with concurrent changes to the mesh: try again"];
  }
}
