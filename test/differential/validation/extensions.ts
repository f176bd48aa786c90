// The documents that Istio rejects and Ironmesh accepts on purpose, by Istio's reason.
import type { Problem } from "#agent/base/result.ts";
import type { Json } from "#test/differential/envoy-config.ts";

interface Extension {
  readonly reason: RegExp;
  /** Must match the spec's JSON, or one of our warnings. */
  readonly when?: RegExp;
}

/** By the title of their row in docs/reference/differences-from-istio.md. */
export const EXTENSIONS: Readonly<Record<string, Extension>> = {
  "Longer lists and texts": { reason: /Too many: |Too long: |regex is too large/ },
  "Empty values": {
    reason:
      /invalid duration ""|\(oneOf\)|\(allOf\)|greater than|port must be between|type byte: ""/,
    when: /is treated as unset|"bytes":""/,
  },
  "Short names": { reason: /short names \(non FQDN\)/ },
  "Dots in a Gateway's name": { reason: /invalid (value for )?gateway name: "[^"]*\./ },
  "Other names of a host in `sniHosts`": {
    reason: /SNI host "(([^."]+)[^"]*".*[[ ]\2[.,\]]|[^"]*\."|.*\*[^,]*\.mesh)/i,
  },
  "One port for TCP and UDP": { reason: /port number cannot be duplicated/, when: /udp/i },
  "Several hosts with a TCP port": { reason: /multiple hosts provided with non-HTTP/ },
  "`DYNAMIC_DNS`": {
    reason: /(protocols are supported|addresses cannot be set) for resolution type DYNAMIC_DNS/,
  },
  "Identities in a CUSTOM rule": {
    reason: /(From\.(?!.*Request)|source\.)\w+ is currently not supported with CUSTOM/,
  },
  "Keys without an issuer": { reason: /issuer or jwksUri must be non-empty/, when: /"jwks":/ },
  "Claims in a route for the mesh": { reason: /JWT claim based routing/ },
  "`*` as a regex": { reason: /"(headers|queryParams)".* repetition operator: `\*`/ },
  "Empty regex rewrite": { reason: /UriRegexRewrite has errors/, when: /"rewrite":""/ },
  "`prefixRewrite` after any match": { reason: /prefix_rewrite requires all URI matches/ },
  "`mirror` beside `mirrors`": { reason: /both mirror and mirrors/ },
  "`retryOn`": { reason: /"( \S+|\d{3})" is not a valid retryOn policy/ },
  "Operators in header values": { reason: /Expecting '%' or whitespace after/, when: /\):\d+%/ },
  "CA of a Gateway in a secret": {
    reason: /requires a client CA bundle|unknown field "[^"]*\.caCertCredentialNames"$/,
    when: /caCertCredentialName/,
  },
  "gRPC probe": { reason: /unknown health check method .*Grpc/ },
  "`lua.failStrategy`": { reason: /error: unknown field "spec\.lua\.failStrategy"$/ },
};

export function extensionOf(rejection: string, document: Json, warnings: readonly Problem[]) {
  const text = JSON.stringify([document["spec"], warnings]);
  return Object.entries(EXTENSIONS).find(
    ([, { reason, when }]) => reason.test(rejection) && (when?.test(text) ?? true),
  )?.[0];
}
