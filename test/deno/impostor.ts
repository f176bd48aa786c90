// A client whose untrusted certificate names a mesh host, and that resumes the TLS session of its
// rejected connection.
import { connect } from "node:tls";
import { hostIdentity } from "#agent/api/schema/spiffe.ts";
import { testCa, testLeaf } from "#test/support/security/test-pki.ts";

/** Returns the server's responses to the first connection and to the resumed one. */
export async function requestAsImpostor(server: URL): Promise<readonly [string, string]> {
  const leaf = await testLeaf(await testCa("stranger"), [hostIdentity("mesh.local", "vm1")]);
  const proof = { cert: leaf.certificates.join("\n"), key: leaf.keyPem };
  const first = await request(server, proof);
  if (first.session === undefined) return [first.response, ""]; // no ticket, so no session to resume
  const second = await request(server, { session: first.session });
  return [first.response, second.response];
}

function request(
  { hostname, port }: URL,
  how: object,
): Promise<{ response: string; session: Buffer | undefined }> {
  return new Promise((resolve) => {
    let response = "";
    let session: Buffer | undefined;
    const target = { host: hostname, port: Number(port), rejectUnauthorized: false };
    const socket = connect({ ...target, ...how }, () =>
      socket.write("GET /v1/self HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n"),
    );
    socket.on("session", (given: Buffer) => {
      session = given;
    });
    socket.on("data", (text: Buffer) => {
      response += String(text);
    });
    socket.on("error", () => {});
    socket.on("close", () => resolve({ response, session }));
  });
}
