// The warning of every command that revokes group tokens as a side effect. Without it, the first sign is a failed scale-out.
import type { RevokedGroupTokens } from "#agent/api/operator/operator-api.ts";
import type { Terminal } from "#cli/base/terminal.ts";

export function warnOfRevokedGroupTokens(terminal: Terminal, response: RevokedGroupTokens): void {
  for (const group of response.groupsThatLostTokens ?? [])
    terminal.err(
      `warning: this revoked a token of group ${group}, so new hosts with that token cannot join. Run \`meshctl host token create --group ${group}\` and update the launch template`,
    );
  for (const rule of response.removedRules ?? [])
    terminal.err(
      `warning: this removed the join rule ${rule}, so its new machines cannot join. \`meshctl auth audit\` shows the rule, and \`meshctl host rule set ${rule}\` creates it again`,
    );
}
