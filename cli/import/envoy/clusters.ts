// Finds or declares the service of a cluster that a patch adds or calls.
// https://www.envoyproxy.io/docs/envoy/latest/api-v3/config/cluster/v3/cluster.proto

import { isIP } from "node:net";
import { readClusterAddress } from "#agent/api/extensions/envoy-patches.ts";
import type { ProtoMessage } from "#agent/api/extensions/proto-json.ts";
import { isSameProtocol } from "#agent/api/schema/port-protocol.ts";
import type { Draft } from "./draft.ts";
import { type Patch, typedConfig, Untranslatable } from "./patch.ts";

interface Service {
  readonly service: string;
  readonly port: number;
}
type Protocol = "HTTP" | "GRPC";

/** Its groups are the port, the subset and the host. */
const ISTIO_CLUSTER = /^outbound\|(\d+)\|([^|]*)\|(.+)$/;

export function readGrpcService(grpc: ProtoMessage, patch: Patch, draft: Draft): Service {
  const target = grpc.message("google_grpc").text("target_uri");
  if (target === undefined)
    return findCluster(grpc.message("envoy_grpc").text("cluster_name") ?? "", "GRPC", patch, draft);
  const [, host, port] = /^(?:dns:\/*)?([\w.-]+):(\d+)$/.exec(target) ?? [];
  if (host === undefined)
    throw new Untranslatable("target_uri is not HOST:PORT", "serve it on a TCP port");
  return declareService({ host, port: Number(port) }, "GRPC", patch, draft);
}

export function findCluster(name: string, protocol: Protocol, patch: Patch, draft: Draft): Service {
  const added = draft.patches.find(
    (other) =>
      other.applyTo === "CLUSTER" &&
      other.isInsertion &&
      other.name === name &&
      (other.selects(patch.filter) || other.covers(patch)),
  );
  if (added !== undefined) return declareCluster(added, draft, protocol);
  const [, port, subset, service] = ISTIO_CLUSTER.exec(name) ?? [];
  if (service === undefined || subset)
    throw new Untranslatable(
      `the input does not define the cluster \`${name}\``,
      "add its EnvoyFilter to the input, or write outbound|PORT||HOST",
    );
  return expectService({ service, port: Number(port) }, protocol, patch, draft);
}

function expectService(target: Service, protocol: Protocol, patch: Patch, draft: Draft): Service {
  if (isWorkloadPort(target, protocol, draft)) return target;
  draft.report(patch, [
    "todo",
    `it calls ${target.service}:${target.port}`,
    `declare that port with the protocol ${protocol}, in a Workload or a ServiceEntry`,
  ]);
  return target;
}

function isWorkloadPort({ service, port }: Service, protocol: Protocol, draft: Draft): boolean {
  const [, name, namespace] =
    /^([^.]+)\.([^.]+)\.(?:svc\.cluster\.local|mesh)$/.exec(service) ?? [];
  return draft
    .all("Workload")
    .filter(({ metadata }) => metadata.namespace === namespace)
    .flatMap(({ spec }) => spec.services?.find((declared) => declared.name === name)?.ports ?? [])
    .filter((declared) => declared.port === port)
    .some((declared) => isSameProtocol(declared.protocol ?? declared.name ?? "", protocol));
}

/** Writes a ServiceEntry, unless the host is the name of a Kubernetes Service. */
function declareService(
  { host, port }: { host: string; port: number },
  protocol: Protocol,
  patch: Patch,
  draft: Draft,
): Service {
  const address = /^(?:localhost|0\.0\.0\.0)$/.test(host) ? "127.0.0.1" : host;
  const [, name, namespace = patch.filter.namespace, suffix] =
    /^([\w-]+)(?:\.([\w-]+)(\.svc(?:\.cluster\.local\.?)?|\.mesh)?)?$/.exec(address) ?? [];
  // NAME.NAMESPACE looks like a domain. Common top-level domains have at most three letters.
  if (
    name !== undefined &&
    (suffix || namespace === patch.filter.namespace || namespace.length > 3)
  )
    return expectService(
      { service: `${name}.${namespace}.svc.cluster.local`, port },
      protocol,
      patch,
      draft,
    );
  const service = isIP(address) ? `ip-${address.replace(/\W/g, "-")}-${port}.internal` : address;
  const isDeclared = draft
    .all("ServiceEntry")
    .some(
      ({ spec }) =>
        spec.hosts.includes(service) && spec.ports?.some(({ number }) => number === port),
    );
  if (isDeclared) return { service, port };
  draft.add(patch, "ServiceEntry", {
    hosts: [service],
    ports: [{ number: port, name: protocol.toLowerCase(), protocol }],
    ...(isIP(address) ? { resolution: "STATIC", endpoints: [{ address }] } : { resolution: "DNS" }),
  });
  return { service, port };
}

export function declareCluster(patch: Patch, draft: Draft, wanted?: Protocol): Service {
  const { value, filter } = patch;
  patch.match.value("cluster"); // Istio ignores it for ADD.
  const { host, port } = readClusterAddress(value);
  const protocol =
    wanted ?? (/http2_?protocol/i.test(JSON.stringify(patch.written)) ? "GRPC" : "HTTP");
  const socket = typedConfig(value.message("transport_socket"));
  if (socket.type === "" && !value.has("tls_context"))
    return declareService({ host, port }, protocol, patch, draft);
  if (!/^$|tls/i.test(socket.type)) throw new Untranslatable("its transport socket is not TLS");
  // A name of its own leaves the TLS connections of apps to that host unchanged.
  const service = `${host}.tls-${port}.${filter.namespace}.internal`;
  const context = socket.type === "" ? value.message("tls_context") : socket.config;
  const sni = context.text("sni") ?? host;
  const caCertificates = context
    .at("common_tls_context.validation_context.trusted_ca")
    .text("filename");
  if (!draft.all("ServiceEntry").some(({ spec }) => spec.hosts.includes(service))) {
    const ports = [{ number: port, name: protocol.toLowerCase(), protocol }];
    draft.add(patch, "ServiceEntry", {
      hosts: [service],
      ports,
      resolution: "DNS",
      endpoints: [{ address: host }],
    });
    const tls = { mode: "SIMPLE", sni, subjectAltNames: [sni], caCertificates };
    draft.add(patch, "DestinationRule", { host: service, trafficPolicy: { tls } });
    draft.report(patch, [
      "todo",
      `agents verify the certificate of ${host}`,
      "for a private CA, set `caCertificates` in the DestinationRule",
    ]);
  }
  return { service, port };
}
