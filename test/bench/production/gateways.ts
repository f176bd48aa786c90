// The client's proxy is an ingress gateway, which terminates TLS.
import "reflect-metadata";
import { KeyObject } from "node:crypto";
import { cpSync } from "node:fs";
import { SubjectAlternativeNameExtension, X509CertificateGenerator } from "@peculiar/x509";
import { addressOf, DIRECTORY, listening } from "#test/bench/hosts.ts";
import { meshctlOf, stateOf } from "#test/bench/mesh.ts";
import { BACKEND_PORT, write } from "#test/bench/peers.ts";
import { browser } from "./browser.ts";
import { h2loadSender, programSender } from "./requests.ts";
import { type Features, resource, SERVICE, times } from "./scenario.ts";

const PORT = 8443;
const LABELS = { istio: "ingressgateway" };

/** Writes NAME.crt and NAME.key for each name. */
async function writeCertificates(names: readonly string[]): Promise<void> {
  const algorithm = { name: "ECDSA", namedCurve: "P-256", hash: "SHA-256" };
  for (const name of names) {
    const keys = await crypto.subtle.generateKey(algorithm, true, ["sign", "verify"]);
    const certificate = await X509CertificateGenerator.createSelfSigned({
      name: `CN=${name}`,
      keys,
      signingAlgorithm: algorithm,
      extensions: [new SubjectAlternativeNameExtension([{ type: "dns", value: name }])],
    });
    write(`${name}.crt`, certificate.toString("pem"));
    write(
      `${name}.key`,
      `${KeyObject.from(keys.privateKey).export({ type: "pkcs8", format: "pem" })}`,
    );
  }
}

/** Each site has a certificate, a Gateway and a VirtualService. A single site serves any host. */
async function gateway(names: readonly string[]): Promise<Features> {
  await writeCertificates(names);
  const port = { number: PORT, name: "https", protocol: "HTTPS" };
  const http = [{ route: [{ destination: { host: SERVICE, port: { number: BACKEND_PORT } } }] }];
  const sites = names.flatMap((credentialName, i) => {
    const name = `site${i}`;
    const hosts = [names.length === 1 ? "*" : credentialName];
    const servers = [{ port, hosts, tls: { mode: "SIMPLE", credentialName } }];
    return [
      resource("networking.istio.io/v1", "Gateway", name, { selector: LABELS, servers }),
      resource("networking.istio.io/v1", "VirtualService", name, { hosts, gateways: [name], http }),
    ];
  });
  return {
    prepare({ site }) {
      for (const name of names)
        for (const part of ["crt", "key"])
          cpSync(
            `${DIRECTORY}/${name}.${part}`,
            `${stateOf(site.a)}/credentials/${name}/tls.${part}`,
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
      ...sites,
    ],
    async listener({ site }) {
      await listening(site.a, PORT);
      return { address: addressOf(site.a), port: PORT };
    },
  };
}

export async function manySites(count: number, requestsPerConnection: number): Promise<Features> {
  const serverNames = times(count, (i) => `site${i}.bench`);
  return {
    ...(await gateway(serverNames)),
    outbound: { serverNames },
    send: programSender("site-client", `${count}`, `${requestsPerConnection}`),
  };
}

/** As in a browser, a connection repeats its headers, and each cookie has its own field. */
export async function browserOverHttp2(): Promise<Features> {
  const certificate = "shop.bench";
  const { paths = [], headers = {} } = browser().requests ?? {};
  const fields = Object.entries(headers).flatMap(([name, [value = ""]]) =>
    (name === "Cookie" ? value.split("; ") : [value]).map((part) => `-H${name}: ${part}`),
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
    ...(await gateway([certificate])),
    outbound: { listenerTls: { certificate, alpn: ["h2"] } },
    send: h2loadSender(({ address, port }) => [...options, "-B", `https://${address}:${port}`]),
  };
}
