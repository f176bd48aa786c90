// Lists the purposes for which resources name secrets. Pure.

import type { GatewayServerSpec } from "#agent/api/networking/gateway.ts";
import { referencesIn } from "#agent/api/references.ts";
import { titleOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { clientTlsSettings } from "#registry/model/gateway-secrets.ts";
import { normalizedGateways } from "#registry/model/gateways.ts";
import type { MeshState } from "#registry/store/store.ts";

export interface SecretUse {
  /** The resource. */
  readonly title: string;
  /** A server's or a client's certificate, the CAs that verify a peer, or an OpenID client secret. */
  readonly is: "server" | "client" | "authorities" | "login";
  /** They serve this purpose together. */
  readonly secrets: readonly string[];
  /** A server's host names and wildcards. */
  readonly hosts?: readonly string[];
}

type Use = Omit<SecretUse, "title">;

export const listSecretUses = (resources: MeshState["resources"]): SecretUse[] => [
  ...normalizedGateways(resources).flatMap(({ title, servers, forBackends }) =>
    [
      ...servers.flatMap(serverUses),
      { is: "client", secrets: forBackends.certificates } as const,
    ].map((use) => ({ title, ...use })),
  ),
  ...resources.flatMap(({ document }) =>
    documentUses(document).map((use) => ({ title: titleOf(document), ...use })),
  ),
];

function serverUses({ tls = {}, hosts }: GatewayServerSpec): Use[] {
  const { credentialName, credentialNames = [], mode } = tls;
  const cas = tls.caCertCredentialNames ?? tls.caCertCredentialName ?? credentialName ?? [];
  const verifies = mode?.endsWith("MUTUAL") && tls.caCertificates === undefined;
  return [
    {
      is: "server",
      secrets: credentialNames.concat(credentialName ?? []),
      hosts: hosts.map((host) => host.slice(host.indexOf("/") + 1).toLowerCase()),
    },
    { is: "authorities", secrets: verifies ? [cas].flat() : [] },
  ];
}

function documentUses(document: ResourceDocument): Use[] {
  const { kind } = document;
  if (kind === "DestinationRule")
    return clientTlsSettings(document).flatMap(({ mode, credentialName }): Use[] => {
      const secrets = [credentialName ?? []].flat();
      return [
        { is: "authorities", secrets },
        { is: "client", secrets: mode === "MUTUAL" ? secrets : [] },
      ];
    });
  if (kind !== "OIDCAuthentication" && kind !== "BackendTLSPolicy") return [];
  const secrets = referencesIn(document).flatMap(({ type, name }) =>
    type === "secret" || type === "caSecret" ? name : [],
  );
  return [
    { is: "authorities", secrets },
    { is: "login", secrets: kind === "OIDCAuthentication" ? secrets : [] },
  ];
}
