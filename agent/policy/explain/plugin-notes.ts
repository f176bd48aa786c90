// Lists the plug-ins that a call would pass. Their code decides, so `explain` cannot predict the result.
import type { LocalWorkload } from "#agent/policy/local-workload.ts";
import { matchesListener, type PluginMatch } from "#agent/policy/plugins.ts";
import { type CalledPort, isInScope } from "#agent/policy/policy-scope.ts";

const POSITIONS = {
  first: "before authentication and external authorization",
  authn: "before authentication",
  authz: "before authorization",
  stats: "after authorization",
  router: "just before routing",
};

interface Call extends CalledPort {
  /** Undefined: the call is not HTTP. */
  readonly authority: string | undefined;
}

export function pluginNotes(
  workload: LocalWorkload | undefined,
  listener: PluginMatch["listener"],
  call: Call,
): string[] {
  return (workload?.plugins ?? [])
    .filter(
      (one) =>
        matchesListener(one, listener, call.port) &&
        isInScope(one.scope ?? {}, call, call.authority),
    )
    .map(({ name, phase }) => {
      if (call.authority === undefined)
        return `the plug-in ${name} sees only HTTP, so this traffic bypasses it`;
      const position = listener === "outbound" ? "on the client's host" : POSITIONS[phase];
      return `the plug-in ${name} runs ${position}, and may change or reject the request`;
    });
}
