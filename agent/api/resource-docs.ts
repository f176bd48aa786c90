// Generates docs/reference/resources.md from the schemas, so that the reference matches the validation.
// test/docs/write-resource-docs.ts writes the file.
import * as z from "zod";
import { SPEC_SCHEMAS } from "./parse-resource.ts";
import { KIND_NAMES, KINDS, type Kind } from "./resource.ts";

/** The description of each kind, and its example file in docs/examples. */
const ABOUT: Readonly<Record<Kind, { readonly prose: string; readonly example?: string }>> = {
  Workload: {
    prose:
      "Gives processes on mesh hosts an identity and declares the services that they back. Subsets and selectors match the labels in `metadata.labels`, such as `app` and `version`. Only declared ports are reachable over the mesh.",
    example: "workloads.yaml",
  },
  VirtualService: {
    prose:
      "Routes the requests for a host: matches, weighted splits, rewrites, retries and timeouts. The client's agent applies it. If several VirtualServices name one host, the oldest applies (then the first by name), and the others get a warning.",
    example: "canary.yaml",
  },
  DestinationRule: {
    prose:
      "Defines the subsets of a service, and load balancing, limits and outlier detection for its endpoints. The client's agent applies it. Rules for the same host and namespace are merged: subsets are combined, and the first traffic policy wins.",
    example: "canary.yaml",
  },
  Gateway: {
    prose:
      "Defines the ports on which gateway hosts accept external clients. A host serves a Gateway if it runs a Workload with `process: {agent: true}` whose labels match the selector. Several hosts can serve one Gateway. VirtualServices that list it in `gateways` route its requests. That Workload's AuthorizationPolicies, RequestAuthentications and limits apply to the Gateway's clients.",
    example: "gateway.yaml",
  },
  ServiceEntry: {
    prose:
      "Declares a service that no Workload backs, such as an external database or an API on the internet.",
    example: "outside-tls.yaml",
  },
  WorkloadEntry: {
    prose: "Declares a machine without an agent. A ServiceEntry selects it by its labels.",
  },
  WorkloadGroup: {
    prose:
      "Declares a group of machines that run one app. Each host that is granted the group's service account (`meshctl token create --host HOST --service-account NAMESPACE/ACCOUNT`) is a member. Its programs form the workload, as with a Workload that has `process: {others: true}`. ServiceEntries select the members by their labels. A host is not a member if a Workload on it has that account. A host that qualifies for several groups joins the oldest.",
    example: "workload-group.yaml",
  },
  Sidecar: {
    prose:
      "Limits the services that workloads can see, and sets the policy for their other outbound traffic. The client's agent applies it. It is not a security boundary: use an AuthorizationPolicy to control access to a service.",
    example: "sidecar.yaml",
  },
  ProxyConfig: {
    prose:
      "Sets the number of threads that carry the traffic of workloads. The ProxyConfig that selects a workload applies, then its namespace's, then that of the root namespace `istio-system`.",
  },
  PeerAuthentication: {
    prose:
      "Sets whether clients must use mTLS. The most specific setting applies: port, then selector, then namespace, then the root namespace `istio-system`. The default is PERMISSIVE.",
    example: "strict-mtls.yaml",
  },
  RequestAuthentication: {
    prose:
      "Lists the trusted issuers of end-user tokens (JWT). The destination host's agent enforces it on HTTP requests. A request without a token passes: use an AuthorizationPolicy to require one. An invalid token gets 401 with `www-authenticate`, and a token for another audience gets 403. CORS preflights pass. A resource in the root namespace `istio-system` applies to all namespaces.",
    example: "end-users.yaml",
  },
  AuthorizationPolicy: {
    prose:
      "Controls access to a workload. The destination host's agent enforces it. A policy in the root namespace `istio-system` applies to all namespaces. A denied HTTP request gets 403 with the policy's name, and a denied TCP connection is closed.",
    example: "authorize-reviews.yaml",
  },
  Telemetry: {
    prose:
      "Configures the metrics, traces and access logs of workloads. Up to three apply, and each overrides the previous one: that of the root namespace `istio-system`, that of the workload's namespace, and the one that selects the workload. If one level has several, the oldest applies. See docs/tasks/tracing.md.",
    example: "tracing.yaml",
  },
  RateLimit: {
    prose:
      "Limits a workload's request rate. The destination host's agent enforces it, across all its threads and for that host only: a service on three hosts accepts three times the rate. An excess request gets 429 with `retry-after` and `x-ratelimit-limit`, `-remaining` and `-reset`. Logs and metrics show the flag RL. Limits are checked after authorization, so denied requests do not count. Opaque TCP is not limited. A resource in the root namespace `istio-system` applies to all namespaces.",
    example: "rate-limit.yaml",
  },
  ConcurrencyLimit: {
    prose:
      "Limits a workload's concurrent requests and queues the excess fairly. The destination host's agent enforces it. Below the limit, every request is admitted. At the limit, requests wait, and the client with the fewest active requests for its weight goes next. A client that sends 50 times its share only lengthens its own queue. A request that cannot be served in time gets 429 with `retry-after` and the flag RL. Clients are distinguished by identity, or by address if they have none. This limit is checked last, so requests that policies or RateLimits reject do not count. Opaque TCP is not limited. The most specific resource applies: selector, then namespace, then the root namespace `istio-system`.",
    example: "concurrency-limit.yaml",
  },
  Rollout: {
    prose:
      "Shifts requests from one version of a service to the next in steps. It rolls back at once if the new version fails more often or is slower. It applies to HTTP routes that lead to `from` or to its whole service, and overrides their weights between the two versions. Routes that lead only to `to` are unchanged. `meshctl rollout` shows, pauses, promotes and aborts it.",
    example: "rollout.yaml",
  },
  MeshConfig: {
    prose:
      "Holds the mesh-wide settings. A mesh has one: `metadata: { name: mesh, namespace: istio-system }`. Its fields are those of Istio's MeshConfig, which Istio stores in the ConfigMap `istio`. The annotation `ironmesh.dev/trace-url`, such as `https://jaeger.example/trace/{traceId}`, links recorded requests in the dashboard to their traces.",
    example: "mesh-config.yaml",
  },
  TaskWorkload: {
    prose:
      "Gives Mesos or Nomad tasks an identity. The server creates a Workload for each selected task on the host that runs it, if that host is granted the account. If several TaskWorkloads select a task, the oldest applies. See docs/tasks/platforms.md.",
    example: "task-workload.yaml",
  },
  KubernetesGateway: {
    prose:
      "The Kubernetes Gateway API's equivalent of Istio's Gateway. HTTPRoutes route its requests. Every Workload with `process: {agent: true}` serves it. A Workload with the label `gateway.networking.k8s.io/gateway-name` serves only the Gateway of that name in its namespace. Its short name in `meshctl` is `gtw`.",
    example: "gateway-api.yaml",
  },
  GatewayClass: {
    prose:
      "Names the controller that serves the Gateways of a class. It is optional: the mesh serves a Gateway whose class is not defined.",
  },
  HTTPRoute: {
    prose:
      "Routes requests that arrive at a Gateway API Gateway, or at a Service from within the mesh. A VirtualService for the same Service takes precedence. Applying a route that attaches to nothing gives a warning.",
    example: "gateway-api.yaml",
  },
  GRPCRoute: {
    prose:
      "Routes gRPC calls by service and method, at a Gateway API Gateway or at a Service from within the mesh. If a host also has HTTPRoutes, gRPC calls are matched against the GRPCRoutes first, and other requests skip them.",
  },
  TCPRoute: {
    prose:
      "Routes connections that arrive at a TCP listener, at a TLS listener that the agent terminates, or at a Service from within the mesh. If a listener has several, the oldest applies.",
  },
  TLSRoute: {
    prose:
      "Routes TLS connections by server name (SNI). It applies at a TLS listener, with or without termination, or at a Service's TLS and HTTPS ports within the mesh. A connection whose server name matches no TLSRoute is rejected.",
  },
  UDPRoute: {
    prose:
      "Routes datagrams from a UDP listener to UDP ports of services. Datagrams from one client address and port go to the same backend until the flow is idle for 60 s. If a listener has several routes, the oldest applies.",
  },
  BackendTLSPolicy: {
    prose:
      "Makes Gateway API Gateways use TLS to a backend service. Clients in the mesh and Istio's Gateways use DestinationRules instead. A DestinationRule with `tls` for the same service takes precedence.",
    example: "backend-tls-policy.yaml",
  },
  ListenerSet: {
    prose:
      "Adds listeners to a Gateway API Gateway, so that each team can manage its own. The Gateway's `allowedListeners` selects the ListenerSets that it accepts. An `XListenerSet` of `gateway.networking.x-k8s.io/v1alpha1` is stored as a ListenerSet.",
    example: "listener-set.yaml",
  },
  ReferenceGrant: {
    prose:
      "Lets routes in other namespaces refer to Services in this one, and lets Gateways in other namespaces use its certificates. Certificates are identified by name only, and a name means the same certificate in every namespace.",
  },
};

/** The subset of z.toJSONSchema's output that is used here. */
interface Shape {
  readonly type?: string;
  readonly description?: string;
  readonly enum?: readonly unknown[];
  readonly properties?: Readonly<Record<string, Shape>>;
  readonly required?: readonly string[];
  readonly items?: Shape;
  readonly additionalProperties?: Shape;
  readonly notYet?: Readonly<Record<string, string>>;
  readonly named?: string;
}

interface Row {
  readonly path: string;
  readonly type: string;
  readonly prose: string;
}

interface FieldTable {
  readonly rows: Row[];
  readonly refused: string[];
}

/** Returns the whole Markdown file. */
export function resourceDocs(): string {
  const shared = new Map<string, Shape>();
  const kinds = [...KIND_NAMES].sort((a) => (a === "Workload" ? -1 : 0));
  const sections = kinds.map((kind) => section(kind, shared));
  const shapes = sharedShapes(shared);
  return `${[HEAD, ...sections, "## Shapes used in several places", ...shapes].join("\n\n")}\n`;
}

const HEAD = `# Resources

Generated from the schemas in \`agent/api\` by \`npm run docs\`; do not edit.

Every resource has \`apiVersion\`, \`kind\`, \`metadata\` (\`name\`, \`namespace\`, default \`default\`, \`labels\`, \`annotations\`) and \`spec\`.
Field names and meanings are Istio's, so files written for Istio work as they are. A field that is not known, or not
supported yet, is refused by name with its file and line; Kubernetes' own kinds in the same file (\`apps/v1\` Deployment, \`v1\` Service)
are skipped with a warning. Durations are written \`1.5s\`, \`250ms\`, \`1h30m\`.`;

function section(kind: Kind, shared: Map<string, Shape>): string {
  const { group, versions, documentKind: called = kind } = KINDS[kind];
  const title = called === kind ? kind : `${called} of ${group}`;
  const { prose, example } = ABOUT[kind];
  const schema = SPEC_SCHEMAS[kind];
  const shape: Shape = z.toJSONSchema(schema, {
    io: "input",
    unrepresentable: "any",
    reused: "inline",
  }) as Shape;
  const exampleLink =
    example === undefined ? "" : ` Example: [${example}](../examples/${example}).`;
  const served = versions.map((v) => `\`${group}/${v}\``).join(", ");
  return [`## ${title}`, `${served}. ${prose}${exampleLink}`, tableText(read(shape, shared))].join(
    "\n\n",
  );
}

function sharedShapes(shared: Map<string, Shape>): string[] {
  const texts: string[] = [];
  // Reading a shape may add more shapes. A Map iterator also visits entries added during the
  // iteration.
  for (const [name, shape] of shared) texts.push(`### ${name}`, tableText(read(shape, shared)));
  return texts;
}

function read(shape: Shape, shared: Map<string, Shape>): FieldTable {
  const sheet: FieldTable = { rows: [], refused: [] };
  readFields(shape, "", shared, sheet);
  return sheet;
}

function readFields(
  shape: Shape,
  prefix: string,
  shared: Map<string, Shape>,
  sheet: FieldTable,
): void {
  for (const [name, field] of Object.entries(shape.properties ?? {})) {
    const isRequired = shape.required?.includes(name) ?? false;
    const { inner, suffix, text } = typeOf(field, shared);
    sheet.rows.push({
      path: `${prefix}${name}`,
      type: `${text}${isRequired ? ", required" : ""}`,
      prose: field.description ?? inner.description ?? "",
    });
    if (inner.named === undefined) readFields(inner, `${prefix}${name}${suffix}.`, shared, sheet);
  }
  for (const [name, instead] of Object.entries(shape.notYet ?? {}))
    sheet.refused.push(`\`${prefix}${name}\`${instead && ` (${instead})`}`);
}

function typeOf(
  field: Shape,
  shared: Map<string, Shape>,
): { inner: Shape; suffix: string; text: string } {
  const wrapped = (inside: Shape, mark: string, word: string) => {
    const found = typeOf(inside, shared);
    return { inner: found.inner, suffix: `${mark}${found.suffix}`, text: `${word} ${found.text}` };
  };
  if (field.items !== undefined) return wrapped(field.items, "[]", "list of");
  if (field.type === "object" && field.properties === undefined && field.additionalProperties)
    return wrapped(field.additionalProperties, ".NAME", "map of");
  if (field.named !== undefined) {
    if (!shared.has(field.named)) shared.set(field.named, field);
    return { inner: field, suffix: "", text: `[${field.named}](#${field.named.toLowerCase()})` };
  }
  return { inner: field, suffix: "", text: plainType(field) };
}

function plainType(field: Shape): string {
  if (field.enum !== undefined) return field.enum.map((v) => `\`${String(v)}\``).join(" or ");
  if (field.type === "string") return "text";
  if (field.type === "integer") return "whole number";
  return field.type ?? "any";
}

function tableText({ rows, refused }: FieldTable): string {
  const table = [
    "| field | type | what it does |",
    "| --- | --- | --- |",
    ...rows.map(({ path, type, prose }) => `| \`${path}\` | ${cell(type)} | ${cell(prose)} |`),
  ].join("\n");
  return refused.length === 0
    ? table
    : `${table}\n\nNot supported yet, refused by name: ${refused.join(", ")}.`;
}

const cell = (text: string): string => text.replaceAll("|", "\\|").replaceAll("\n", " ");
