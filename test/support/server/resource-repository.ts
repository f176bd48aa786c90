// A directory of resource files, a real config server, and `meshctl` with an admin's and a writer's login.
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import type { ListResponse, OperatorResponse } from "#agent/api/operator/operator-api.ts";
import { testPolicies } from "#registry/changes/review/policy-tests.ts";
import { meshctl } from "#test/support/base/cli-terminal.ts";
import { ReportingMesh } from "./reporting-mesh.ts";

export async function openRepository() {
  const directory = mkdtempSync(join(tmpdir(), "ironmesh-repository-"));
  const root = join(directory, "repo");
  const mesh = await ReportingMesh.start();
  /** `REPO` in a command stands for the directory. */
  const runAs =
    (user: string) =>
    (command: string, options: Parameters<typeof meshctl>[1] = {}) =>
      meshctl(command.replaceAll("REPO", root).split(" "), {
        env: { IRONMESH_CONFIG: join(directory, user) },
        programs: { testPolicies },
        ...options,
      });
  const [admin, writer, reader] = [runAs("admin"), runAs("writer"), runAs("reader")];
  const login = `auth login ${mesh.registry.url} --ca-sha256 ${mesh.registry.caSha256}`;
  const logInAs = async (user: typeof admin, name: string, role: string) => {
    const body = { name, roles: [role] };
    const { token } = (await mesh.request<OperatorResponse>("POST", "/v1/operators", body)).body;
    await user(login, { stdin: token });
    return user;
  };
  await admin(login, { stdin: mesh.operatorToken });
  await logInAs(writer, "team", "write:team");
  const stored = async () => (await mesh.request<ListResponse>("GET", "/v1/resources")).body;
  return {
    mesh,
    root,
    admin,
    /** Has the role `write:team`. */
    writer,
    logInReader: () => logInAs(reader, "reader", "read"),
    stored,
    names: async () => (await stored()).resources.map(({ metadata }) => metadata.name).sort(),
    write(file: string, ...documents: readonly object[]): void {
      mkdirSync(dirname(join(root, file)), { recursive: true });
      writeFileSync(join(root, file), input(...documents).stdin);
    },
    /** Deletes all files and resources. */
    async reset(): Promise<void> {
      rmSync(root, { recursive: true, force: true });
      await admin("delete -f - --now --yes", input(...(await stored()).resources));
    },
    async close(): Promise<void> {
      await mesh.close();
      rmSync(directory, { recursive: true });
    },
  };
}

export const input = (...documents: readonly object[]) => ({
  stdin: documents.map((one) => JSON.stringify(one)).join("\n---\n"),
});

export const app = (name: string, namespace = "default", label = name) => ({
  apiVersion: "ironmesh.dev/v1",
  kind: "Workload",
  metadata: { name, namespace, labels: { app: label } },
  spec: {
    hosts: [name],
    serviceAccount: name,
    process: { user: name },
    services: [{ name, ports: [{ port: 80, targetPort: 8080, protocol: "HTTP" }] }],
  },
});

/** The spec of an AuthorizationPolicy that admits one account to the app `hello`. */
export const admitting = (account: string) => ({
  selector: { matchLabels: { app: "hello" } },
  rules: [{ from: [{ source: { principals: [`cluster.local/ns/default/sa/${account}`] } }] }],
});
