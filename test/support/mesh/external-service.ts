// An external service `out.example` and its trafficPolicy: HTTP on port 80, TCP on port 5000.
import { expect } from "bun:test";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { OK, respondEach } from "#test/support/http/one-hop.ts";
import { DocumentMesh } from "./document-mesh.ts";

export const EXTERNAL_SERVICE = `
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: out }
spec:
  hosts: [out.example]
  resolution: STATIC
  ports: [{ number: 80, name: http, protocol: HTTP }, { number: 5000, name: tcp, protocol: TCP }]
`;
export const ADDRESSES = ["192.0.2.1", "192.0.2.2", "192.0.2.3", "192.0.2.4"];
export const GET = "GET / HTTP/1.1\r\nhost: out.example\r\n\r\n";

/** `policy`: a trafficPolicy, as YAML on one line. */
export const meshWith = (policy: string, addresses?: readonly string[]): DocumentMesh =>
  new DocumentMesh(documents(policy, addresses));
export const documents = (
  policy: string,
  addresses: readonly string[] = ADDRESSES.slice(0, 1),
): string =>
  `${EXTERNAL_SERVICE}  endpoints: [${addresses.map((one) => `{ address: ${one} }`)}]
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: { name: out }
spec: { host: out.example, ${policy === "{}" ? "" : `trafficPolicy: ${policy}`} }
`;

/** Starts the external server. Returns its end of each accepted connection. */
export function serve(
  mesh: DocumentMesh,
  port: number,
  respond = respondEach(OK),
  address = "192.0.2.1",
): TextEnd[] {
  const ends: TextEnd[] = [];
  mesh.fabric.host(address).listen(port, (stream) => {
    const end = new TextEnd().attach(stream);
    ends.push(end);
    end.onText = () => {
      const text = respond(end, ends.length - 1);
      if (text !== undefined) end.send(text);
    };
  });
  return ends;
}

/** Whether a TCP connection that sends a byte every `everyMs` is still open after three seconds. */
export function lifeOf(mesh: DocumentMesh, everyMs: number): "open" | "cut" {
  serve(mesh, 5000, () => undefined);
  const client = mesh.dial("out.example", 5000);
  for (let ms = 0; ms < 3_000; ms += everyMs) {
    client.send(".");
    mesh.clock.pass(everyMs);
  }
  return client.closed === undefined ? "open" : "cut";
}

/** The number of connections that the server accepts for five requests, `everyMs` apart. */
export function connectionsFor(mesh: DocumentMesh, everyMs = 400): number {
  const seen = serve(mesh, 80);
  const client = mesh.dial("out.example", 80);
  for (let i = 0; i < 5; i++) {
    client.send(GET);
    mesh.clock.pass(everyMs);
  }
  expect(client.text).toBe(OK.repeat(5));
  return seen.length;
}
