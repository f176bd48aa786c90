// The other features, each alone.
import { extAuthz, keyedLimit } from "./admission.ts";
import { grpcStreams, uploads } from "./bodies.ts";
import { consistentHash, endpointChanges } from "./endpoints.ts";
import { browserOverHttp2, manySites } from "./gateways.ts";
import { cors, headerEdits, mirror } from "./routing.ts";
import type { Scenarios } from "./scenario.ts";
import { TELEMETRY_SCENARIOS } from "./telemetry.ts";
import { TOKEN_SCENARIOS } from "./tokens.ts";

const cpu = { must: 0.7 };

export const FEATURE_SCENARIOS: Scenarios = {
  ...TOKEN_SCENARIOS,
  cors: { title: "CORS", features: cors, cpu },
  headers: { title: "Header edits and a regex rewrite", features: headerEdits, cpu },
  mirror: { title: "A mirror of every request", features: mirror, cpu },
  hash: { title: "Consistent hashing of a cookie, one proxy", features: consistentHash, cpu },
  limit: { title: "A rate limit for each of 20,000 keys", features: () => keyedLimit(20_000), cpu },
  "authz-grpc": { title: "ext_authz over gRPC", features: () => extAuthz("GRPC"), cpu },
  "authz-http": { title: "ext_authz over HTTP", features: () => extAuthz("HTTP"), cpu },
  ...TELEMETRY_SCENARIOS,
  "upload-64k": { title: "Uploads of 64 KB", features: () => uploads(65_536), cpu },
  "upload-1m": { title: "Uploads of 1 MB", features: () => uploads(1_048_576), cpu },
  streams: { title: "Messages on gRPC streams", features: grpcStreams, cpu },
  http2: { title: "A browser's request over HTTP/2 at a gateway", features: browserOverHttp2, cpu },
  sites: {
    title: "1,000 sites at a gateway, 20 requests per connection",
    features: () => manySites(1_000, 20),
    cpu,
  },
  "changes-50": {
    title: "10 endpoint changes a second, 50 services",
    features: () => endpointChanges(50),
    cpu,
  },
  "changes-1000": {
    title: "10 endpoint changes a second, 1,000 services",
    features: () => endpointChanges(1_000),
    cpu,
  },
};
