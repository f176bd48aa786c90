// The client's proxy is an ingress gateway, which terminates TLS.
import { chmodSync, cpSync } from "node:fs";
import { addressOf, DIRECTORY, listening } from "#test/bench/hosts.ts";
import { meshctlOf, stateOf } from "#test/bench/mesh.ts";
import { BACKEND_PORT, write } from "#test/bench/peers.ts";
import { browser } from "./browser.ts";
import { h2loadSender } from "./requests.ts";
import { type Features, resource, SERVICE } from "./scenario.ts";

const PORT = 8443;
const LABELS = { istio: "ingressgateway" };

/** One of the certificates that every lab has. */
const CERTIFICATE = "server";

function gateway(): Features {
  const port = { number: PORT, name: "https", protocol: "HTTPS" };
  const http = [{ route: [{ destination: { host: SERVICE, port: { number: BACKEND_PORT } } }] }];
  const hosts = ["*"];
  const servers = [{ port, hosts, tls: { mode: "SIMPLE", credentialName: CERTIFICATE } }];
  return {
    prepare({ site }) {
      chmodSync(`${DIRECTORY}/${CERTIFICATE}.key`, 0o644); // The agent has its own user.
      for (const part of ["crt", "key"])
        cpSync(
          `${DIRECTORY}/${CERTIFICATE}.${part}`,
          `${stateOf(site.a)}/credentials/${CERTIFICATE}/tls.${part}`,
        );
      meshctlOf(site, "host", "grant", "add", site.a, "default/edge");
    },
    resources: (site) => [
      {
        ...resource("ironmesh.dev/v1", "Workload", "edge", {
          hosts: [site.a],
          serviceAccount: "edge",
          process: { agent: true },
        }),
        metadata: { name: "edge", labels: LABELS },
      },
      resource("networking.istio.io/v1", "Gateway", "site", { selector: LABELS, servers }),
      resource("networking.istio.io/v1", "VirtualService", "site", {
        hosts,
        gateways: ["site"],
        http,
      }),
    ],
    async listener({ site }) {
      await listening(site.a, PORT);
      return { address: addressOf(site.a), port: PORT };
    },
  };
}

/** As in a browser, a connection repeats its headers, and each cookie has its own field. */
export function browserOverHttp2(): Features {
  const { paths = [], headers = {} } = browser().requests ?? {};
  const fields = Object.entries(headers).flatMap(([name, [value = ""]]) =>
    (name === "Cookie" ? value.split("; ") : [value]).map((part) => `-H${CERTIFICATE}: ${part}`),
  );
  const options = [
    "--npn-list=h2",
    "-c8",
    "-m4",
    "-i",
    write("paths", paths.join("\n")),
    ...fields,
  ];
  return {
    ...gateway(),
    outbound: { listenerTls: { certificate: CERTIFICATE, alpn: ["h2"] } },
    send: h2loadSender(({ address, port }) => [...options, "-B", `https://${address}:${port}`]),
  };
}
