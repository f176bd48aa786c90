// Decides from its hello whether this server can work with an agent. Serving an agent that it
// misjudges could leave a port unprotected, so the server refuses it, and `meshctl status` names it.
import { SESSION_PROTOCOL } from "#agent/api/session/session.ts";
import { compareReleases, isTooOld, PREVIOUS_VERSION, VERSION } from "#agent/base/release.ts";
import { FIELD_SET_PREFIX, FIELD_SETS } from "#agent/policy/fail-closed/enforced-fields.ts";

interface Hello {
  readonly agentVersion: string;
  readonly features: readonly string[];
  readonly capabilities: readonly string[];
}

export interface Incompatibility {
  readonly reason: string;
  readonly hint: string;
}

/** Undefined: they work together. */
export function findIncompatibility(hello: Hello): Incompatibility | undefined {
  const { agentVersion, features, capabilities } = hello;
  const sets = capabilities.filter((entry) => entry.startsWith(FIELD_SET_PREFIX));
  const hasKnownFields = sets.length === 0 || sets.some((set) => FIELD_SETS.has(set));
  const isOld = isTooOld(agentVersion);
  if (!isOld && hasKnownFields && features.includes(SESSION_PROTOCOL)) return undefined;
  const isNewer = compareReleases(agentVersion, VERSION) > 0;
  const agent = `${isOld || isNewer ? "" : "an unreleased build of "}agent ${agentVersion}`;
  return {
    reason: `${agent} cannot work with server ${VERSION}`,
    hint: isNewer
      ? "upgrade the config servers"
      : `stop the agent, and install ${PREVIOUS_VERSION} or ${VERSION}`,
  };
}
