// Configures the real Squid as a company's forward proxy. Only it resolves the names below.
import { execFileSync } from "node:child_process";
import { chmodSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { type TestCa, testLeaf } from "./test-pki.ts";

export const PROXY_PASSWORD = "s3cret/p@ss";
export const PROXY_LOGIN = `mesh:${encodeURIComponent(PROXY_PASSWORD)}`;
/** Squid sends all three to its own loopback. It denies one, and terminates the TLS of another. */
export const EXTERNAL = {
  allowed: "id.outside.test",
  denied: "no.outside.test",
  inspected: "seen.outside.test",
};

interface SquidConfig {
  /** Created here. Other users must be able to enter its parent. */
  readonly directory: string;
  readonly address: string;
  readonly port: number;
  readonly tlsPort: number;
  /** Signs the certificates that Squid presents. */
  readonly companyCa: TestCa;
}

export async function configureSquid({
  directory,
  address,
  port,
  tlsPort,
  companyCa,
}: SquidConfig) {
  mkdirSync(directory);
  chmodSync(directory, 0o777);
  const write = (name: string, text: string): string => {
    writeFileSync(`${directory}/${name}`, text);
    chmodSync(`${directory}/${name}`, 0o666);
    return `${directory}/${name}`;
  };
  const { certificates, keyPem } = await testLeaf(companyCa, [address, EXTERNAL.inspected]);
  const own = `tls-cert=${write("own.pem", `${certificates[0]}\n${keyPem}`)} generate-host-certificates=off`;
  const hash = execFileSync("openssl", ["passwd", "-apr1", PROXY_PASSWORD]);
  const [log, accessLog] = [write("cache.log", ""), write("access.log", "")];
  const config = `
http_port ${address}:${port} ssl-bump ${own}
https_port ${address}:${tlsPort} ${own}
hosts_file ${write("hosts", `127.0.0.1 ${Object.values(EXTERNAL).join(" ")}\n`)}
dns_nameservers 127.0.0.1
auth_param basic program /usr/lib/squid/basic_ncsa_auth ${write("users", `mesh:${hash}`)}
acl users proxy_auth REQUIRED
acl denied dstdomain -n ${EXTERNAL.denied}
acl inspected dstdomain -n ${EXTERNAL.inspected}
http_access deny !users
http_access deny denied
http_access allow all
ssl_bump client-first inspected
ssl_bump none all
sslproxy_cert_error allow all
sslproxy_session_cache_size 0
cache deny all
cache_log ${log}
access_log stdio:${accessLog}
pid_filename none
pinger_enable off
visible_hostname proxy
shutdown_lifetime 0 seconds
`;
  return {
    // The name keeps the shared memory of concurrent runs apart.
    command: [
      "/usr/sbin/squid",
      "-N",
      "-n",
      `test${process.pid}`,
      "-f",
      write("squid.conf", config),
    ],
    isReady: () => readFileSync(log, "utf8").includes("Accepting HTTPS"),
    accessLog: () => readFileSync(accessLog, "utf8"),
  };
}
