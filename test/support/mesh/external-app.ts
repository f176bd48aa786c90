// External servers as service `out.example` under a trafficPolicy, with a client to observe the
// responses.

import { TextEnd } from "#test/support/base/text-stream.ts";
import { OK, respondEach } from "#test/support/http/one-hop.ts";
import { DocumentMesh } from "./document-mesh.ts";

export const FAIL = "HTTP/1.1 503 Down\r\ncontent-length: 0\r\n\r\n";
const ADDRESSES = ["192.0.2.1", "192.0.2.2"];

/** A mesh with `count` external servers. `policy` is a trafficPolicy as YAML on one line. */
export class ExternalApp {
  readonly mesh: DocumentMesh;
  /** The connections that each server accepted, by server index. */
  readonly connections: TextEnd[][] = [];
  readonly #responses: (string | undefined)[] = [];

  constructor(policy: string, count = 1, more = "") {
    const endpoints = ADDRESSES.slice(0, count).map((address) => `{ address: ${address} }`);
    this.mesh = new DocumentMesh(`apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: out }
spec:
  hosts: [out.example]
  resolution: STATIC
  ports: [{ number: 80, name: http, protocol: HTTP }]
  endpoints: [${endpoints}]
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: { name: out }
spec: { host: out.example, ${policy === "{}" ? "" : `trafficPolicy: ${policy}`} }
${more}`);
  }

  /**
   * Makes a server respond to each request with `text` from now on. With undefined it never
   * responds.
   */
  serve(server: number, text: string | undefined): this {
    this.#responses[server] = text;
    if (this.connections[server] !== undefined) return this;
    const ends: TextEnd[] = [];
    this.connections[server] = ends;
    this.mesh.fabric.host(ADDRESSES[server] ?? "").listen(80, (stream) => {
      const end = new TextEnd().attach(stream);
      ends.push(end);
      end.onText = () => {
        const response = this.#responses[server];
        const reply = response === undefined ? undefined : respondEach(response)(end, 0);
        if (reply !== undefined) end.send(reply);
      };
    });
    return this;
  }

  /** Drops all connection attempts to the server silently. */
  vanish(server: number): this {
    this.mesh.fabric.silent.add(`${ADDRESSES[server]}:80`);
    return this;
  }

  requestsTo(server: number): number {
    const ends = this.connections[server] ?? [];
    return ends.reduce((sum, { text }) => sum + text.split(" HTTP/1.1\r\n").length - 1, 0);
  }

  /** Sends one request, and returns its client. */
  request(path = "/", fields = ""): TextEnd {
    const client = this.mesh.dial("out.example", 80);
    client.send(`GET ${path} HTTP/1.1\r\nhost: out.example\r\n${fields}\r\n`);
    return client;
  }

  /** Sends a request, and returns its status after `ms`. Undefined if no response has arrived. */
  statusAfter(ms: number, path = "/"): string | undefined {
    const client = this.request(path);
    this.mesh.clock.pass(ms);
    return client.text === "" ? undefined : client.text.slice(9, 12);
  }
}
export { OK };
