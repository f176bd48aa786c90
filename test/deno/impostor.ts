// A stranger whose certificate names a host of the mesh, and who resumes the session of the connection on which it was refused.
import { connect } from "node:tls";
import { hostIdentity } from "../../agent/api/schema/spiffe.ts";
import { testAuthority, testLeaf } from "../support/security/test-pki.ts";

/** What the server answers to it: the first time, and when it comes back. */
export async function askAsImpostor(server: URL): Promise<readonly [string, string]> {
  const leaf = await testLeaf(await testAuthority("stranger"), [hostIdentity("mesh.local", "vm1")]);
  const proof = { cert: leaf.certificates.join("\n"), key: leaf.keyPem };
  const first = await ask(server, proof);
  if (first.session === undefined) return [first.answer, ""]; // no ticket, nothing to come back with
  const second = await ask(server, { session: first.session });
  return [first.answer, second.answer];
}

function ask(
  { hostname, port }: URL,
  how: object,
): Promise<{ answer: string; session: Buffer | undefined }> {
  return new Promise((resolve) => {
    let answer = "";
    let session: Buffer | undefined;
    const place = { host: hostname, port: Number(port), rejectUnauthorized: false };
    const socket = connect({ ...place, ...how }, () =>
      socket.write("GET /v1/self HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n"),
    );
    socket.on("session", (given: Buffer) => {
      session = given;
    });
    socket.on("data", (text: Buffer) => {
      answer += String(text);
    });
    socket.on("error", () => {});
    socket.on("close", () => resolve({ answer, session }));
  });
}
