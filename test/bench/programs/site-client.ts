// `bun site-client.ts ADDRESS PORT SECONDS SITES REQUESTS` visits random sites of a gateway. A visit
// is a full TLS handshake and REQUESTS requests. Prints the number of responses.
import { once } from "node:events";
import { connect, createSecureContext } from "node:tls";

const CONNECTIONS = 32;
const BODY = "x".repeat(1_024);

const [host, ...numbers] = process.argv.slice(2);
const [port = 0, seconds = 0, sites = 0, requestsPerVisit = 0] = numbers.map(Number);
const deadlineMs = performance.now() + seconds * 1_000;
const secureContext = createSecureContext();
let responses = 0;

async function visit(servername: string): Promise<void> {
  const socket = connect({ host, port, servername, secureContext, rejectUnauthorized: false });
  await once(socket, "secureConnect");
  if (socket.getPeerX509Certificate()?.subjectAltName !== `DNS:${servername}`)
    throw new Error(`${servername} has the certificate of another site`);
  for (let i = 0; i < requestsPerVisit; i++) {
    socket.write(`GET /page/${responses} HTTP/1.1\r\nHost: ${servername}\r\n\r\n`);
    for (let response = ""; !response.endsWith(BODY); ) {
      response += (await once(socket, "data"))[0];
      if (!response.startsWith("HTTP/1.1 200")) throw new Error(`${servername}: ${response}`);
    }
    responses++;
  }
  socket.end();
}

async function visitSites(): Promise<void> {
  while (performance.now() < deadlineMs)
    await visit(`site${Math.floor(Math.random() * sites)}.bench`);
}

await Promise.all(Array.from({ length: CONNECTIONS }, visitSites));
console.log(`${responses}`);
process.exit(0);
