// Generated from the table of kinds by `npm run generate`. Do not edit.
// Maps each kind to its schema. This file loads zod and every schema, so the agent's startup path
// may import only its types.
import type * as z from "zod";
import { envoyFilterSchema } from "./extensions/envoy-filter.ts";
import { trafficExtensionSchema, wasmPluginSchema } from "./extensions/traffic-extension.ts";
import { backendTlsPolicySchema } from "./gateway-api/backend-tls-policy.ts";
import { tcpRouteSchema, tlsRouteSchema, udpRouteSchema } from "./gateway-api/connection-route.ts";
import {
  gatewayClassSchema,
  kubernetesGatewaySchema,
  referenceGrantSchema,
} from "./gateway-api/gateway-api.ts";
import { grpcRouteSchema } from "./gateway-api/grpc-route.ts";
import { httpRouteSchema } from "./gateway-api/http-route.ts";
import { listenerSetSchema } from "./gateway-api/listener-set.ts";
import { namespaceSchema } from "./gateway-api/namespace.ts";
import { bodyLimitSchema } from "./ironmesh/body-limit.ts";
import { compressionSchema } from "./ironmesh/compression.ts";
import { concurrencyLimitSchema } from "./ironmesh/concurrency-limit.ts";
import { delegationSchema } from "./ironmesh/delegation.ts";
import { errorPageSchema } from "./ironmesh/error-page.ts";
import { healthCheckSchema } from "./ironmesh/health-check.ts";
import { kubernetesClusterSchema } from "./ironmesh/kubernetes-cluster.ts";
import { listenerPolicySchema } from "./ironmesh/listener-policy.ts";
import { meshConfigSchema } from "./ironmesh/mesh-config.ts";
import { oidcAuthenticationSchema } from "./ironmesh/oidc-authentication.ts";
import { policyTestSchema } from "./ironmesh/policy-test.ts";
import { rateLimitSchema } from "./ironmesh/rate-limit.ts";
import { rolloutSchema } from "./ironmesh/rollout.ts";
import { taskWorkloadSchema } from "./ironmesh/task-workload.ts";
import { trustDomainSchema } from "./ironmesh/trust-domain.ts";
import { workloadSchema } from "./ironmesh/workload.ts";
import type { Kind } from "./kinds.ts";
import { destinationRuleSchema } from "./networking/destination-rule.ts";
import { gatewaySchema } from "./networking/gateway.ts";
import { proxyConfigSchema } from "./networking/proxy-config.ts";
import { serviceEntrySchema, workloadEntrySchema } from "./networking/service-entry.ts";
import { sidecarSchema } from "./networking/sidecar.ts";
import { virtualServiceSchema } from "./networking/virtual-service.ts";
import { workloadGroupSchema } from "./networking/workload-group.ts";
import { requestAuthenticationSchema } from "./security/request-authentication.ts";
import { authorizationPolicySchema, peerAuthenticationSchema } from "./security/security.ts";
import { telemetrySchema } from "./telemetry/telemetry.ts";

export interface KindSchema {
  /** Validates `spec`. It has no transforms or defaults, so input and output are the same value. */
  readonly spec: z.ZodType;
  /** The kind's paragraph on its reference page. */
  readonly description: string;
  /** A file in docs/examples. Its first document of this kind opens that page. */
  readonly example: string;
}

export const KIND_SCHEMAS = {
  VirtualService: virtualServiceSchema,
  DestinationRule: destinationRuleSchema,
  Gateway: gatewaySchema,
  ServiceEntry: serviceEntrySchema,
  WorkloadEntry: workloadEntrySchema,
  WorkloadGroup: workloadGroupSchema,
  Sidecar: sidecarSchema,
  ProxyConfig: proxyConfigSchema,
  PeerAuthentication: peerAuthenticationSchema,
  RequestAuthentication: requestAuthenticationSchema,
  OIDCAuthentication: oidcAuthenticationSchema,
  AuthorizationPolicy: authorizationPolicySchema,
  Telemetry: telemetrySchema,
  TrafficExtension: trafficExtensionSchema,
  WasmPlugin: wasmPluginSchema,
  EnvoyFilter: envoyFilterSchema,
  RateLimit: rateLimitSchema,
  BodyLimit: bodyLimitSchema,
  ErrorPage: errorPageSchema,
  Compression: compressionSchema,
  ListenerPolicy: listenerPolicySchema,
  ConcurrencyLimit: concurrencyLimitSchema,
  Rollout: rolloutSchema,
  HealthCheck: healthCheckSchema,
  MeshConfig: meshConfigSchema,
  KubernetesCluster: kubernetesClusterSchema,
  TrustDomain: trustDomainSchema,
  Workload: workloadSchema,
  TaskWorkload: taskWorkloadSchema,
  PolicyTest: policyTestSchema,
  Delegation: delegationSchema,
  KubernetesGateway: kubernetesGatewaySchema,
  GatewayClass: gatewayClassSchema,
  HTTPRoute: httpRouteSchema,
  ReferenceGrant: referenceGrantSchema,
  GRPCRoute: grpcRouteSchema,
  TCPRoute: tcpRouteSchema,
  TLSRoute: tlsRouteSchema,
  UDPRoute: udpRouteSchema,
  BackendTLSPolicy: backendTlsPolicySchema,
  ListenerSet: listenerSetSchema,
  Namespace: namespaceSchema,
} satisfies Readonly<Record<Kind, KindSchema>>;

/** The spec of each kind, as the user wrote it. */
export type WrittenSpec<K extends Kind> = z.infer<(typeof KIND_SCHEMAS)[K]["spec"]>;
