// Names compiled settings for operators, in plain words. A compiled field's name never reaches a
// message, so a field that this table lacks is only "settings".

/** The words, and the compiled fields that they stand for. */
const NAMES = {
  timeout: "timeoutMs",
  "timeout of each try": "perTryTimeoutMs",
  "connect timeout": "connectTimeoutMs",
  "idle timeout": "idleTimeoutMs tcpIdleTimeoutMs streamIdleTimeoutMs",
  "request timeouts": "headerTimeoutMs bodyMsMax",
  "connection lifetime": "maxConnectionMs connectionMsMax maxRequestsPerConnection requestsMax",
  "connection limit": "maxConnections",
  "request limit": "maxRequests maxPendingRequests streamsMax",
  "size limit": "bytesMax headBytesMax",
  rate: "perSecondMax burstMax",
  queue: "queueRequestsMax queueTimeoutMs",
  "load balancing": "balancer hashBy locality warmup hashTableSize",
  "outlier detection": "outlier",
  keepalive: "keepalive",
  retries: "retry maxRetries retryBudget",
  mirrors: "mirrors",
  weights: "weights",
  matches: "matches",
  rewrite: "rewrite authority",
  headers: "headers destinationHeaders",
  CORS: "cors",
  delay: "delay",
  response: "status direct",
  redirect: "redirect httpsRedirect",
  endpoints: "endpoints address resolution destination",
  "target port": "targetPort appPort appAddress defaultEndpoint",
  protocol: "protocol wireProtocol http2 isGrpc takesGrpcWeb",
  TLS: "tls isTls endsTls",
  mTLS: "mtls",
  "PROXY header or tunnel": "preamble",
  "path normalization": "pathNormalization",
  "process selector": "process",
  "plug-ins": "plugins",
  "external authorization": "providers",
  authorization: "access",
  routing: "route",
};
const BY_FIELD = new Map(
  Object.entries(NAMES).flatMap(([words, fields]) => fields.split(" ").map((key) => [key, words])),
);

export const settingNames = (fields: readonly string[]): string =>
  [...new Set(fields.flatMap((field) => BY_FIELD.get(field) ?? []))].join(", ") || "settings";
