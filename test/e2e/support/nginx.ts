// Runs nginx on host c, for comparisons with the gateway on host a.
import { writeFileSync } from "node:fs";
import { eventually } from "#test/support/hosts/hosts.ts";
import { testCa, testLeaf } from "#test/support/security/test-pki.ts";
import type { Mesh } from "./mesh.ts";

/** Writes ca.pem, fullchain.pem and privkey.pem into the mesh's directory. */
export async function writeSiteCertificate(mesh: Mesh, ...hosts: readonly string[]): Promise<void> {
  const { directory } = mesh.hosts;
  const ca = await testCa();
  const { certificates, keyPem } = await testLeaf(ca, hosts);
  writeFileSync(`${directory}/ca.pem`, ca.pem);
  writeFileSync(`${directory}/fullchain.pem`, certificates.join("\n"));
  writeFileSync(`${directory}/privkey.pem`, keyPem);
}

/** `http` is the content of that block, and must listen on 443. Paths start at the mesh's directory. */
export async function startNginx({ hosts }: Mesh, http: string): Promise<void> {
  const temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
    .map((name) => `${name}_temp_path nginx-temp;`)
    .join(" ");
  const main = "daemon off; master_process off; pid nginx.pid; error_log stderr; events {}";
  writeFileSync(`${hosts.directory}/nginx.conf`, `${main} http { ${temporary}\n${http} }`);
  const command = ["nginx", "-p", hosts.directory, "-c", "nginx.conf"];
  const check = await hosts.run("c", [...command, "-t"], { uid: 0 });
  if (check.code !== 0) throw new Error(check.stderr);
  hosts.spawn("c", command, { uid: 0, log: "nginx" });
  const probe = ["curl", "-k", "https://127.0.0.1/"];
  await eventually(
    "nginx serves",
    async () => (await hosts.run("c", probe, { uid: 0 })).code === 0,
  );
}
