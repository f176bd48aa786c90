// Lists the gaps in the mesh's protection for `meshctl status`. Those that an operator may intend are
// notices, and raise no alert. A protection without effect is an error until an operator confirms it.

import { type Kind, kindOf } from "#agent/api/kinds.ts";
import type { MeshNotice, MeshProblem } from "#agent/api/operator/mesh-problem.ts";
import type { HostStatus } from "#agent/api/operator/operator-api.ts";
import { pathText } from "#agent/api/parse-resource.ts";
import { titleOf } from "#agent/api/resource.ts";
import { type Finding, readMetadata } from "#agent/api/schema/metadata.ts";
import { isNotice } from "#agent/api/session/admin.ts";
import { DYNAMIC_ADDRESSES_MAX, REDIRECTS_ALL } from "#agent/api/session/session.ts";
import type { Mesh } from "#registry/changes/mesh.ts";
import { confirmedGaps, digestOfGap, meshGaps } from "#registry/changes/mesh-gaps.ts";
import { atHosts } from "#registry/changes/review/protections/gaps.ts";
import type { SecretCipher } from "#registry/keys/secret-cipher.ts";
import { excessDynamicAddresses } from "#registry/model/dynamic-ports.ts";
import type { Hub } from "#registry/push/hub.ts";
import type { MeshSessions } from "#registry/push/mesh-sessions.ts";
import type { MeshState } from "#registry/store/store.ts";

export async function listGaps(
  state: MeshState,
  hosts: readonly HostStatus[],
  {
    mesh,
    cipher,
    hub,
    meshSessions,
  }: { mesh: Mesh; cipher: SecretCipher; hub: Hub; meshSessions: MeshSessions },
): Promise<{ readonly notices: MeshNotice[]; readonly problems: MeshProblem[] }> {
  const { gaps, notices } = await meshGaps(mesh);
  const remote = gaps.some((gap) => gap.egressHosts)
    ? await meshSessions.remoteCapabilities()
    : undefined;
  const open = [
    ...hub.hostsThatCannotRun(REDIRECTS_ALL),
    ...(remote?.capabilities.without(REDIRECTS_ALL) ?? []),
  ];
  const confirmed = new Set(gaps.length === 0 ? [] : confirmedGaps(state, cipher));
  const { true: intended = [], false: others = [] } = Object.groupBy(
    atHosts(gaps, open).map((gap) => ({ code: "policy_unused", ...gap })),
    (gap) => `${confirmed.has(digestOfGap(gap))}` as const,
  );
  const ofHosts = hosts.flatMap(({ name, warnings = [] }) =>
    warnings
      .filter(isNotice)
      .map(({ code, message, hint }) => ({ code, place: `host ${name}`, message, hint })),
  );
  const unconfirmed = others.map(
    (gap): MeshProblem => ({
      ...gap,
      severity: "error",
      hint: `${gap.hint}; if it is intended, apply it with \`--confirm no-effect\``,
    }),
  );
  const excess = mesh.published ? excessDynamicAddresses(mesh.published) : 0;
  if (excess > 0)
    unconfirmed.push({
      severity: "error",
      code: "dynamic_ports_exceeded",
      place: "mesh",
      message: `\`dynamicPorts\` have ${excess} addresses beyond the limit of ${DYNAMIC_ADDRESSES_MAX}, at which they are closed`,
      hint: "give some apps fixed ports",
    });
  return {
    notices: [...ofHosts, ...intended, ...notices],
    problems: [...invalidResources(state), ...unconfirmed],
  };
}

/** An earlier release accepted their annotations. */
function invalidResources({ resources }: MeshState): MeshProblem[] {
  return resources.flatMap(({ document }) => {
    const findings: Finding[] = [];
    if (document.metadata.annotations)
      readMetadata(document.metadata, kindOf(document) as Kind, findings);
    return findings
      .filter(({ severity }) => severity === "error")
      .map(({ path, reason }) => ({
        severity: "error",
        code: "resource_invalid",
        place: titleOf(document),
        message: `${pathText(path)} ${reason}`,
        hint: "the rest of it still applies: correct it, and apply it again",
      }));
  });
}
