// The resources of a scenario, as plain objects.
import { parseAllDocuments } from "yaml";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { readAll } from "#test/support/gateway/gateway-mesh.ts";
import type { Json } from "./envoy-config.ts";

export const ROOT_NAMESPACE = "istio-system";

const API_VERSIONS: Json = {
  AuthorizationPolicy: "security.istio.io/v1",
  PeerAuthentication: "security.istio.io/v1",
  RequestAuthentication: "security.istio.io/v1",
  EnvoyFilter: "networking.istio.io/v1alpha3",
  TrafficExtension: "extensions.istio.io/v1alpha1",
  MeshConfig: "ironmesh.dev/v1",
  Workload: "ironmesh.dev/v1",
};

/** `path` is `NAME` or `NAMESPACE/NAME`. A resource with a lower `createdAtSeconds` is older. */
export function documentOf(kind: string, path: string, spec: Json, createdAtSeconds = 0): Json {
  const [name, namespace = "default"] = path.split("/").reverse();
  return {
    apiVersion: API_VERSIONS[kind] ?? "networking.istio.io/v1",
    kind,
    metadata: { name, namespace, creationTimestamp: timestampAt(createdAtSeconds) },
    spec,
  };
}

export const timestampAt = (seconds: number): string =>
  new Date(Date.UTC(2026, 0, 1, 0, 0, seconds)).toISOString().replace(".000", "");

export const readDocuments = (yaml: string): Json[] =>
  parseAllDocuments(yaml).flatMap((document) => document.toJS() ?? []);

export const writeDocuments = (documents: readonly (Json | undefined)[]): string =>
  documents.flatMap((document) => JSON.stringify(document) ?? []).join("\n---\n");

/** Validates documents for the agent. Unlike `apply`, it preserves their creation times. */
export const parseWithAges = (documents: readonly Json[]): ResourceDocument[] =>
  documents.flatMap((document) => {
    const { creationTimestamp = timestampAt(0) } = document["metadata"];
    return readAll(JSON.stringify(document)).map((resource) => ({
      ...resource,
      metadata: { ...resource.metadata, creationTimestamp },
    }));
  });

export const envoyFilter = (name: string, configPatches: readonly Json[]): Json =>
  documentOf("EnvoyFilter", `${ROOT_NAMESPACE}/${name}`, { configPatches });

export const mergePatch = (applyTo: string, match: Json, value: Json): Json => ({
  applyTo,
  match,
  patch: { operation: "MERGE", value },
});

/** The service `NAME.test`, with one endpoint on loopback. */
export const loopbackService = (
  name: string,
  ports: readonly (readonly [number: number, protocol: string, targetPort: number])[],
): Json =>
  documentOf("ServiceEntry", name, {
    hosts: [`${name}.test`],
    resolution: "STATIC",
    ports: ports.map(([number, protocol, targetPort]) => ({
      name: `port-${number}`,
      number,
      protocol,
      targetPort,
    })),
    endpoints: [{ address: "127.0.0.1" }],
  });
