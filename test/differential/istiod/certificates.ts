// One pilot-agent serves certificates from files to all Envoys, over SDS.
import { existsSync, mkdirSync, writeFileSync } from "node:fs";
import { freePort } from "#test/support/base/free-port.ts";
import { ISTIO } from "#test/support/istio/istiod.ts";
import { type Machine, untilStarted } from "#test/support/istio/machine.ts";
import { testCa, testLeaf } from "#test/support/security/test-pki.ts";

export const ca = await testCa();
export const issue = (identity: string) => testLeaf(ca, [identity], 86_400_000);
export const SERVER_LEAF = await issue("spiffe://mesh/ns/default/sa/server");

/** Returns the path of the SDS socket. */
export async function startSds(machine: Machine): Promise<string> {
  const { directory } = machine;
  const credentials = `${directory}/var/run/secrets/workload-spiffe-credentials`;
  mkdirSync(credentials, { recursive: true });
  writeFileSync(`${credentials}/cert-chain.pem`, SERVER_LEAF.certificates.join("\n"));
  writeFileSync(`${credentials}/key.pem`, SERVER_LEAF.keyPem);
  writeFileSync(`${credentials}/root-cert.pem`, ca.pem);
  // pilot-agent serves SDS only while a child process runs.
  const binaryPath = `${directory}/idle`;
  writeFileSync(binaryPath, "#!/bin/sh\nexec setpriv --pdeathsig KILL sleep infinity\n", {
    mode: 0o755,
  });
  const command = ["env", "-C", directory, `${ISTIO}/pilot-agent`, "proxy", "sidecar"];
  const child = machine.spawn(command, "pilot-agent", {
    CLOUD_PLATFORM: "none",
    INSTANCE_IP: "127.0.0.1",
    PROXY_CONFIG: JSON.stringify({
      binaryPath,
      customConfigFile: "/dev/null",
      statusPort: await freePort(),
      controlPlaneAuthPolicy: "NONE",
      discoveryAddress: "127.0.0.1:1",
    }),
  });
  const socket = `${directory}/var/run/secrets/workload-spiffe-uds/socket`;
  await untilStarted(child, `${directory}/pilot-agent.log`, async () => existsSync(socket));
  return socket;
}
