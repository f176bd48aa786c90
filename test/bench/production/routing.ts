// The actions of a route, applied to a browser's requests.
import { plainCluster } from "#test/bench/envoy.ts";
import { addressOf } from "#test/bench/hosts.ts";
import { BACKEND_PORT, PEER_BACKEND_PORT } from "#test/bench/peers.ts";
import { any } from "#test/differential/envoy-config.ts";
import { browser } from "./browser.ts";
import { virtualService } from "./matching.ts";
import { expectResponse, runClient, sendRequests } from "./requests.ts";
import { combine, type Features } from "./scenario.ts";

export function cors(): Features {
  const exact = "https://example.com";
  const regex = "https://[a-z]+\\.example\\.com";
  const corsPolicy = {
    allowOrigins: [{ exact }, { regex }],
    allowMethods: ["GET", "POST"],
    exposeHeaders: ["x-total-count"],
    allowCredentials: true,
  };
  const typed_per_filter_config = {
    "envoy.filters.http.cors": any("filters.http.cors.v3.CorsPolicy", {
      allow_origin_string_match: [{ exact }, { safe_regex: { regex } }],
      allow_methods: corsPolicy.allowMethods.join(),
      expose_headers: corsPolicy.exposeHeaders.join(),
      allow_credentials: true,
    }),
  };
  return combine(browser(), virtualService([{ corsPolicy }], [{ typed_per_filter_config }]), {
    verify: (contender, requests) =>
      expectResponse(contender, requests, /access-control-allow-origin: https:..shop/i),
  });
}

export function headerEdits(): Features {
  const headers = {
    request: {
      set: {
        "x-user": "%REQ(x-csrf-token)%",
        "x-real-ip": "%DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%",
        "x-request-start": "t=%START_TIME(%s.%3f)%",
      },
      add: { "x-environment": "production" },
      remove: ["pragma", "x-debug"],
    },
    response: {
      set: {
        "strict-transport-security": "max-age=31536000",
        "x-served-by": "%UPSTREAM_HOST%",
      },
      remove: ["x-powered-by"],
    },
  };
  const rewrite = { uriRegexRewrite: { match: "^/api/(v[0-9]+)/(.*)$", rewrite: "/\\2/\\1" } };
  const { match: regex, rewrite: substitution } = rewrite.uriRegexRewrite;
  const options = (values: object, append_action = "OVERWRITE_IF_EXISTS_OR_ADD") =>
    Object.entries(values).map(([key, value]) => ({ header: { key, value }, append_action }));
  const envoyRoute = {
    request_headers_to_add: [
      ...options(headers.request.set),
      ...options(headers.request.add, "APPEND_IF_EXISTS_OR_ADD"),
    ],
    request_headers_to_remove: headers.request.remove,
    response_headers_to_add: options(headers.response.set),
    response_headers_to_remove: headers.response.remove,
    route: { regex_rewrite: { pattern: { regex }, substitution } },
  };
  return combine(browser(), virtualService([{ headers, rewrite }], [envoyRoute]), {
    verify(contender, requests) {
      for (const expected of [/uri=\/echo\/v1 user=\w{32} /, /x-served-by: 10\./])
        expectResponse(contender, { ...requests, paths: ["/api/v1/echo"] }, expected);
    },
  });
}

/** The copies go in plaintext to nginx on the client's host. */
export function mirror(): Features {
  const destination = { host: "plain.bench", port: { number: BACKEND_PORT } };
  const status = ["curl", "-sS", `http://127.0.0.1:${PEER_BACKEND_PORT}/status`];
  const route = {
    request_mirror_policies: [
      { cluster: destination.host, disable_shadow_host_suffix_append: true },
    ],
  };
  return combine(browser(), virtualService([{ mirror: destination }], [{ route }]), {
    outbound: { clusters: [plainCluster(destination.host, [addressOf("a")], PEER_BACKEND_PORT)] },
    send(contender, seconds) {
      const received = () => Number(/\d+ \d+ (\d+)/.exec(runClient(contender, status))?.[1]);
      const before = received();
      const load = sendRequests(contender, seconds);
      const copies = received() - before;
      if (copies >= load.requests) return load;
      throw new Error(`${contender.name} mirrored ${copies} of ${load.requests} requests`);
    },
  });
}
