// Schemas of gateway.networking.k8s.io Gateway, GatewayClass and ReferenceGrant, which define
// ingress ports in the Kubernetes Gateway API.
// https://gateway-api.sigs.k8s.io/reference/spec/
import * as z from "zod";
import { gatewayPort } from "#agent/api/schema/gateway-port.ts";
import { TERMINATE_MODE } from "#agent/api/schema/policy-values.ts";
import { groupName, hostname, kindName, resourceName } from "#agent/api/schema/route-refs.ts";
import {
  across,
  fields,
  labels,
  list,
  nonEmpty,
  nonEmptyList,
  type Report,
  repeats,
} from "#agent/api/schema/schema-parts.ts";
import { backendTls, gatewayTls, listenerTls } from "./listener-tls.ts";

const requirement = fields({
  key: nonEmpty.describe("Label key."),
  operator: z
    .enum(["In", "NotIn", "Exists", "DoesNotExist"])
    .describe("How the label is compared."),
  values: list(z.string()).optional().describe("Values for In and NotIn."),
});

const selector = fields({
  matchLabels: labels.optional().describe("Labels that a namespace must have."),
  matchExpressions: list(requirement)
    .optional()
    .describe("Label expressions that a namespace must satisfy."),
})
  .optional()
  .describe(
    "Used with `from: Selector`. A namespace has the labels of its Namespace resource, and always `kubernetes.io/metadata.name`.",
  );
interface FromSpec {
  readonly from?: string | undefined;
  readonly selector?: unknown;
}
const namespaces = <From extends z.ZodType<string | undefined>>(from: From) =>
  fields({ from, selector }).check(
    across(({ from: chosen, selector: given }: FromSpec, report) => {
      if (chosen === "Selector" && given === undefined) report("is missing", "selector");
      if (chosen !== "Selector" && given !== undefined)
        report("is allowed only with `from: Selector`", "selector");
    }),
  );

const allowedRoutes = fields({
  namespaces: namespaces(
    z
      .enum(["All", "Selector", "Same"])
      .optional()
      .describe(
        "Namespaces from which routes may attach. Default: Same, the listener's own namespace.",
      ),
  )
    .optional()
    .describe("Namespaces whose routes may be attached."),
  kinds: list(
    fields({
      group: groupName.optional().describe("Default gateway.networking.k8s.io."),
      kind: kindName.describe("Route kind, such as HTTPRoute."),
    }),
  )
    .optional()
    .describe("Kinds of routes that may be attached. Default: all that suit the protocol."),
});

const PROTOCOLS = ["HTTP", "HTTPS", "TLS", "TCP", "UDP"] as const;
const listener = fields(
  {
    name: resourceName.describe("Listener name, which routes refer to as `sectionName`."),
    hostname: hostname
      .optional()
      .describe(
        "Host that clients may request, or `*.x` for all subdomains of x. A request goes to the listener with the most specific match. Default: every host.",
      ),
    port: gatewayPort.describe(
      "Port on which the agent listens. Ports below 1024 do not need root.",
    ),
    protocol: z
      .enum(PROTOCOLS, {
        error: ({ input }) =>
          input === "HBONE"
            ? "is HBONE, the protocol of Istio's ambient waypoints: leave this Gateway out, because the agents on the apps' hosts replace waypoints"
            : undefined,
      })
      .describe("Client protocol. HTTP and HTTPS accept both HTTP/1.1 and HTTP/2."),
    tls: listenerTls.optional().describe("TLS settings for the protocols HTTPS and TLS."),
    allowedRoutes: allowedRoutes.optional().describe("Which routes may be attached."),
  },
  { notYet: { filters: "write an AuthorizationPolicy with `action: CUSTOM`" } },
);

function checkListeners(all: ListenerSpec[], report: Report): void {
  const isRepeated = repeats();
  const firstWith = new Map<string, number>();
  all.forEach((one, i) => {
    if (isRepeated(one.name)) report("is listed twice", i, "name");
    const other = firstWith.getOrInsert(`${one.port} ${one.protocol} ${one.hostname}`, i);
    if (other < i)
      report(`has the same port, protocol and hostname as listener ${other}: change one`, i);
    if ((one.protocol === "TCP" || one.protocol === "UDP") && one.hostname !== undefined)
      report(`is not allowed for ${one.protocol}: its clients send no host name`, i, "hostname");
    checkTls(one, (reason, ...path) => {
      report(reason, i, "tls", ...path);
    });
  });
}

function checkTls({ protocol, tls: given }: ListenerSpec, report: Report): void {
  const { mode = "Terminate", certificateRefs = [] } = given ?? {};
  const isForMesh = given?.options?.[TERMINATE_MODE] === "ISTIO_MUTUAL";
  if (protocol !== "HTTPS" && protocol !== "TLS") {
    if (given !== undefined) report("is allowed only for HTTPS and TLS");
  } else if (mode === "Terminate" && certificateRefs.length === 0 && !isForMesh)
    report("is missing: name a certificate", "certificateRefs");
  else if (mode === "Passthrough" && protocol === "HTTPS")
    report("is allowed only for protocol TLS", "mode");
  for (const name of ["frontendValidation", "options"] as const)
    if (mode === "Passthrough" && given?.[name] !== undefined)
      report("is allowed only for mode Terminate", name);
}

export const listeners = nonEmptyList(listener).check(across(checkListeners));

export const listenersSpec = fields(
  {
    gatewayClassName: resourceName.describe(
      "A Workload does not serve the Gateway if its label `gateway.networking.k8s.io/gateway-class-name` names another class. No Workload serves it if the GatewayClass of this name has a foreign `controllerName`.",
    ),
    listeners: listeners.describe("Ports, protocols and hosts that the Gateway serves."),
    allowedListeners: fields({
      namespaces: namespaces(
        z
          .enum(["All", "Selector", "Same", "None"])
          .optional()
          .describe("Namespaces from which ListenerSets may attach. Default: None."),
      )
        .optional()
        .describe("Namespaces whose ListenerSets may be attached."),
    })
      .optional()
      .describe("Which ListenerSets may add listeners."),
    infrastructure: fields(
      {
        labels: labels
          .optional()
          .describe(
            "Labels of the Workloads whose hosts serve the Gateway. Default: all gateway hosts.",
          ),
        annotations: z
          .record(z.string(), z.string())
          .optional()
          .describe(
            "Informational only. Kubernetes copies them to the resources that it creates for the Gateway.",
          ),
      },
      { notYet: { parametersRef: "" } },
    )
      .optional()
      .describe("Selects the hosts that serve the Gateway."),
    addresses: list(
      fields(
        {
          type: z
            .literal("Hostname", {
              error:
                "must be `Hostname`, which means a service: the IP addresses are those of the hosts that serve the Gateway",
            })
            .describe("Must be `Hostname`."),
          value: resourceName.describe(
            "A service, as `NAME`, `NAME.NAMESPACE` or `NAME.NAMESPACE.svc.cluster.local`.",
          ),
        },
        { notYet: { routability: "remove it; the addresses are those of the gateway's hosts" } },
      ),
    )
      .optional()
      .describe(
        "Services whose Workloads serve the Gateway. Only Workloads with `process: {agent: true}` count. Default: all gateway hosts.",
      ),
    tls: gatewayTls
      .optional()
      .describe("Validation of client certificates, and the certificate presented to backends."),
    backendTLS: backendTls.optional().describe("The name of `tls.backend` in older versions."),
  },
  { notYet: { defaultScope: "" } },
);
type ListenerSpec = z.infer<typeof listener>;
export type ListenersSpec = z.infer<typeof listenersSpec>;
export type AllowedRoutesSpec = z.infer<typeof allowedRoutes>;

export const gatewayClassSpec = fields(
  {
    controllerName: z
      .string()
      .regex(/^[a-z0-9.-]+\/[A-Za-z0-9/\-._~%!$&'()*+,;=:]+$/, {
        error: "must be a domain and a path such as ironmesh.dev/gateway-controller",
      })
      .describe(
        "`ironmesh.dev/gateway-controller` or `istio.io/gateway-controller`. Gateways of a class with another controller are not served.",
      ),
    description: z.string().optional().describe("Informational only."),
  },
  { notYet: { parametersRef: "" } },
);

export const referenceGrantSpec = fields({
  from: nonEmptyList(
    fields({
      group: groupName.describe("Group of the kind."),
      kind: kindName.describe(
        "HTTPRoute or another route kind, to reference backends. Gateway, to reference certificates.",
      ),
      namespace: resourceName
        .meta({ refersTo: "namespace" })
        .describe("Namespace of the referencing resources."),
    }),
  ).describe("Resources that may reference this namespace. Any entry may match."),
  to: nonEmptyList(
    fields({
      group: groupName.describe('`""` for both.'),
      kind: kindName.describe("Service or Secret."),
      name: resourceName
        .optional()
        .describe("Name of the only resource that may be referenced. Default: all of that kind."),
    }),
  ).describe("Resources in this namespace that may be referenced. Any entry may match."),
});
export type ReferenceGrantSpec = z.infer<typeof referenceGrantSpec>;

export const kubernetesGatewaySchema = {
  spec: listenersSpec,
  description:
    "The Kubernetes Gateway API's equivalent of Istio's Gateway. HTTPRoutes route its requests. Every Workload with `process: {agent: true}` serves it. A Workload with the label `gateway.networking.k8s.io/gateway-name` serves only the Gateway of that name in its namespace. Its short name in `meshctl` is `gtw`.",
  example: "gateway-api.yaml",
};

export const gatewayClassSchema = {
  spec: gatewayClassSpec,
  description:
    "Names the controller that serves the Gateways of a class. It is optional: the mesh serves a Gateway whose class is not defined.",
  example: "gateway-protocols.yaml",
};

export const referenceGrantSchema = {
  spec: referenceGrantSpec,
  description:
    "Lets routes in other namespaces refer to Services in this one, and lets Gateways in other namespaces use its certificates. Certificates are identified by name only, and a name means the same certificate in every namespace.",
  example: "namespaces.yaml",
};
