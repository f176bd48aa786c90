// The rules for writers are a deny list, so they allow any new field. This test fails until the
// field's author has reviewed it.
import { expect, test } from "bun:test";
import * as z from "zod";
import { workloadSpec } from "#agent/api/ironmesh/workload.ts";
import { KIND_SCHEMAS } from "#agent/api/kind-schemas.ts";
import { isMapping } from "#agent/api/schema/document.ts";
import { WRITABLE_KINDS } from "./writer-rules.ts";

/**
 * Can the new field reach a host, a secret, a URL or another namespace? Then deny it in
 * writer-rules.ts. Add its name here in any case.
 */
const REVIEWED = `
abort accessLogging action add address aggression allowCredentials allowHeaders allowMethods allowOrigin allowOrigins
allowedHeaders allowedResponseHeaders alpnProtocols
assume attempts attributes audiences authority backendRef backendRefs backendRequest backoff baseEjectionTime bind body
budgetInterval burst by bytes caCertCredentialName caCertCredentialNames caCertificateRefs caCertificates caCrl
captureMode cases cipherSuites claim clientCertificate closeConnectionsWhenUnready codes command connectTimeout connectionPool consecutive5xxErrors
consecutiveErrors consecutiveGatewayErrors consecutiveLocalOriginFailures consistentHash contentType contentTypes cookie cors corsPolicy cost
credentialName credentialNames customTags defaultEndpoint defaultValue delay delegate denialHeaders denominator derivePort descriptors destination
destinationSubnets directResponse disableSpanReporting disabled distribute domain dryRun duration egress enableIstioTags enabled encodings
entries environment exact exec expect expectedStatuses
export exportTo exposeHeaders expression external externalAuth externalTracesPerSecond
failover failoverPriority failureMode failureThreshold fault filter filters
fixedDelay forwardBody forwardOriginalToken fraction from fromCookies fromHeaders fromParams gateways group grpc grpcStatus grpcWeb
h2UpgradePolicy header headers headless host hostname hostnames hosts http http1MaxPendingRequests http2KeepAlive
http2MaxRequests httpCookie httpGet httpHeaderName httpHeaders httpQueryParameterName httpStatus httpsRedirect identity
idleTimeout ignoreUriCase inboundConnectionPool ingress initialDelaySeconds insecureSkipVerify interceptErrors interval ipBlocks issuer
jwks jwksUri jwks_uri jwtRules key kind labels level limits listeners literal loadBalancer localityLbSetting maglev match matchLabels
matches maxAge maxConcurrentStreams maxConnectionDuration maxConnections maxEjectionPercent maxProtocolVersion
maxRequestHeadersSize maxRequests maxRequestsPerConnection maxRetries maxSize method methods metric metrics minBytes minClusterSize minHealthPercent
minProtocolVersion minRetryConcurrency minimumPercent minimumRingSize mirror mirrorPercent mirrorPercentage
mirror_percent mirrors mode mtls name namespace namespaces notHosts notIpBlocks notMethods notNamespaces notPaths
notPorts notPrincipals notRemoteIpBlocks notRequestPrincipals notServiceAccounts notTrustDomains notValues number
numerator operation outbound outboundTrafficPolicy outlierDetection outlierDetectionHttpErrorCodes outputClaimToHeaders
outputPayloadToHeader overrides pages parentRefs path paths per perTryTimeout percent percentage periodSeconds port
portLevelMtls portLevelSettings ports prefix prefixRewrite presence principals privateKey probe probes protocol provider providers
proxyProtocol queryParams queue randomSamplingPercentage redirect redirectCode regex remoteIpBlocks remove
replaceFullPath replacePrefixMatch reportingInterval request requestBodyTimeout requestHeaderModifier requestHeadersTimeout requestMirror requestPrincipals
requestRedirect requests response responseHeader responseHeaderModifier responseHeaders retries retry retryBudget retryIgnorePreviousHosts retryOn
retryRemoteLocalities rewrite ringHash route rules scheme scope sectionName selector serverCertificate serverNames service serviceAccounts
set simple sni sniHosts source sourceLabels sourceNamespace sourceSubnet spaceDelimitedClaims
splitExternalLocalOriginErrors statPrefix status statusCode statuses stepDuration stepRequests steps streamIdleTimeout string subjectAltNames
subset subsets successThreshold tableSize tagOverrides targetHost targetPort targetRefs tcp tcpIdleTimeout tcpKeepalive tcpSocket time
timeout timeoutSeconds timeouts tls tlsCertificates to tracing trafficPolicy trustDomains ttl tunnel type
unmatchedPreflights uri uriRegexRewrite urlRewrite useClientProtocol useSourceIp validation value values
verifyCertificateHash verifyCertificateSpki version warmup warmupDurationSecs weight weights wellKnownCACertificates
when whileAgentIsDown withoutHeaders workloadSelector zoneAwareLbSetting
`;

function* namesIn(schema: unknown): Iterable<string> {
  if (isMapping(schema) && isMapping(schema["properties"]))
    yield* Object.keys(schema["properties"]);
  if (typeof schema === "object" && schema !== null)
    for (const inner of Object.values(schema)) yield* namesIn(inner);
}

test("every field that a writer can set has been reviewed", () => {
  const { services, probe } = workloadSpec.shape;
  const names = [...WRITABLE_KINDS.map((kind) => KIND_SCHEMAS[kind].spec), services, probe].flatMap(
    (schema) => [...namesIn(z.toJSONSchema(schema, { io: "input", unrepresentable: "any" }))],
  );
  expect([...new Set(names)].sort()).toEqual(REVIEWED.trim().split(/\s+/));
});
