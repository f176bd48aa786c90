// The table of fields that name something else. The compiler resolves the other references, such as
// the destinations and parents of routes, and warns about them itself.

import { caCredentialOf } from "#agent/base/net/tls-settings.ts";
import { type Kind, kindOf } from "./kinds.ts";
import { specOf, titleOf } from "./resource.ts";
import type { ResourceDocument } from "./schema/document.ts";

export interface Reference {
  readonly type:
    | "secret"
    /** The secret NAME-cacert satisfies it too. */
    | "caSecret"
    | "principal"
    | "account"
    | "namespace"
    | "gateway"
    | "plugin"
    | "service"
    | "servicePort"
    | "workloadPort"
    | "workloadLabel"
    | "endpointLabel";
  readonly path: string;
  /** A label is `KEY=VALUE`. */
  readonly name: string;
}

/** By the last one or more keys of a field's path. */
type Fields = Readonly<Record<string, Reference["type"]>>;

const SERVER_TLS: Fields = {
  credentialName: "secret",
  credentialNames: "secret",
  caCertCredentialName: "caSecret",
  caCertCredentialNames: "caSecret",
};
const CERTIFICATE_REFS: Fields = {
  "certificateRefs.name": "secret",
  "clientCertificateRef.name": "secret",
  "caCertificateRefs.name": "caSecret",
};
const OPERATION: Fields = {
  "operation.ports": "workloadPort",
  "operation.notPorts": "workloadPort",
};

const FIELDS: { readonly [kind in Kind]?: Fields } = {
  MeshConfig: { "overrides.plugin": "plugin" },
  Gateway: SERVER_TLS,
  KubernetesGateway: CERTIFICATE_REFS,
  ListenerSet: CERTIFICATE_REFS,
  BackendTLSPolicy: CERTIFICATE_REFS,
  ReferenceGrant: { "from.namespace": "namespace" },
  ServiceEntry: { "spec.exportTo": "namespace" },
  Sidecar: { "egress.hosts": "service", "ingress.port.number": "workloadPort" },
  VirtualService: {
    "spec.exportTo": "namespace",
    "match.gateways": "gateway",
    "match.sourceNamespace": "namespace",
    "match.sourceLabels": "workloadLabel",
  },
  DestinationRule: {
    "spec.exportTo": "namespace",
    "tls.credentialName": "caSecret",
    "subsets.labels": "endpointLabel",
    "portLevelSettings.port.number": "servicePort",
  },
  Compression: OPERATION,
  OIDCAuthentication: { ...OPERATION, credentialName: "secret" },
  PeerAuthentication: { "spec.portLevelMtls": "workloadPort" },
  AuthorizationPolicy: {
    ...OPERATION,
    "source.principals": "principal",
    "source.notPrincipals": "principal",
    "source.serviceAccounts": "account",
    "source.notServiceAccounts": "account",
    "source.namespaces": "namespace",
    "source.notNamespaces": "namespace",
  },
  ConcurrencyLimit: { "weights.principals": "principal" },
};

/** By the key of an AuthorizationPolicy's condition. */
const CONDITIONS: Fields = {
  "source.principal": "principal",
  "source.serviceAccount": "account",
  "source.namespace": "namespace",
  "destination.port": "workloadPort",
};

export function referencesIn(document: ResourceDocument): Reference[] {
  const fields = Object.entries(FIELDS[kindOf(document) as Kind] ?? {});
  const visit = (value: unknown, path: string, keys: string): Reference[] => {
    const type = fields.find(([suffix]) => keys.endsWith(`.${suffix}`))?.[1];
    if (type !== undefined) return namesAt(value, path, type);
    if (Array.isArray(value)) return value.flatMap((item, i) => visit(item, `${path}[${i}]`, keys));
    if (typeof value !== "object" || value === null) return [];
    return Object.entries(value).flatMap(([key, inner]) =>
      visit(inner, `${path}.${key}`, `${keys}.${key}`),
    );
  };
  return fields.length === 0
    ? []
    : [...visit(document.spec, "spec", ".spec"), ...inConditions(document)];
}

function namesAt(value: unknown, path: string, type: Reference["type"]): Reference[] {
  if (value === undefined || value === null) return [];
  if (Array.isArray(value)) return value.flatMap((item, i) => namesAt(item, `${path}[${i}]`, type));
  if (typeof value === "object")
    return Object.entries(value).map(([key, inner]) => ({
      type,
      path,
      name: type === "workloadPort" ? key : `${key}=${inner}`,
    }));
  if (type !== "service") return [{ type, path, name: String(value) }];
  const [namespace = "", host = ""] = String(value).split("/");
  return [
    { type: "namespace", path, name: namespace.replace(/^~(?=.)/, "") },
    { type, path, name: host },
  ];
}

function inConditions(document: ResourceDocument): Reference[] {
  if (document.kind !== "AuthorizationPolicy") return [];
  const { rules = [] } = specOf(document, "AuthorizationPolicy");
  return rules.flatMap(({ when = [] }, rule) =>
    when.flatMap(({ key, ...lists }, i) => {
      const type = CONDITIONS[key];
      return Object.entries(lists).flatMap(([field, values]) =>
        type === undefined ? [] : namesAt(values, `spec.rules[${rule}].when[${i}].${field}`, type),
      );
    }),
  );
}

/** The fields that need a secret, each as `KIND NAMESPACE/NAME: PATH`. */
export const usersOfSecret = (secret: string, documents: readonly ResourceDocument[]): string[] =>
  documents.flatMap((document) =>
    referencesIn(document)
      .filter(({ type }) => type === "secret" || type === "caSecret")
      .filter(({ name }) => name === secret || caCredentialOf(name) === secret)
      .map(({ path }) => `${titleOf(document)}: ${path}`),
  );
