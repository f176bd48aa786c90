// Tests Nomad allocations in cases that the real Nomad of test/e2e/ cannot produce: later versions
// and intermediate states.
import { expect, test } from "bun:test";
import { allocationDetail, allocationStubs, foundAllocation } from "./nomad-allocation.ts";

const ID = "adccd0aa-9672-280a-e08a-e9378aec29f1";

function found(stub: object = {}, group: object = {}, isHealthy?: boolean) {
  const running = {
    DesiredStatus: "run",
    ClientStatus: "running",
    TaskStates: { t: { State: "running" } },
  };
  const [parsed] = allocationStubs.parse([
    { ID, Namespace: "default", NodeID: "n", JobVersion: 0, ...running, ...stub },
  ]);
  const detail = allocationDetail.parse({
    Namespace: "Shop",
    TaskGroup: "g",
    Job: {
      ID: "api/periodic-1",
      ParentID: "api",
      TaskGroups: [{ Name: "g", Tasks: [{ Name: "t", Driver: "exec" }], ...group }],
    },
    AllocatedResources: {
      Shared: { Ports: [{ Label: "http", Value: 25_000, To: 8080, HostIP: "10.0.0.9" }] },
    },
  });
  if (parsed === undefined) throw new Error("no stub");
  const notes: string[] = [];
  const context = {
    address: "10.0.0.1",
    namespace: undefined,
    cgroupRoot: "nomad.slice",
    isHealthy,
  };
  return { ...foundAllocation(parsed, detail, context, notes), notes };
}

test("an allocation has the cgroups of Nomad before and since 1.7, and its job's parent selects it", () => {
  expect(found().task).toMatchObject({
    facts: { namespace: "Shop", job: "api", group: "g" },
    cgroups: ["", "share.slice/", "reserve.slice/"].map(
      (part) => `nomad.slice/${part}${ID}.t.scope`,
    ),
  });
});

test("a Docker task is identified by its container's name", () => {
  const Tasks = [
    { Name: "logs", Driver: "docker" },
    { Name: "t", Driver: "docker", Config: { ports: ["http"] } },
  ];
  expect(found({}, { Tasks }).task).toMatchObject({ cgroups: [], container: `t-${ID}` });
});

test("every task of an allocation is located by cgroup or container, for any driver and network", () => {
  const Tasks = [
    { Name: "migrate", Driver: "docker", Lifecycle: {} },
    { Name: "t", Driver: "docker" },
    { Name: "logs", Driver: "exec" },
  ];
  expect(found({}, { Tasks }).task.moreSelectors).toEqual({
    containers: [`migrate-${ID}`],
    cgroups: [`nomad/${ID}.logs`, ...found({}, { Tasks: Tasks.slice(2) }).task.cgroups],
  });
  const Networks = [{ Mode: "bridge" }];
  expect(found({}, { Tasks, Networks }).task.moreSelectors).toEqual({
    containers: [`nomad_init_${ID}`, `migrate-${ID}`, `t-${ID}`],
    cgroups: [`nomad/${ID}.logs`],
  });
  expect(found({}, { Networks }).task.moreSelectors?.networkNamespace).toBe(ID);
});

test("a stopping, restarting or disconnected allocation is not ready, and checks override the deployment's health", () => {
  const failed = { DeploymentStatus: { Healthy: false } };
  const stubs = [
    { DesiredStatus: "stop" },
    { ClientStatus: "unknown" },
    { TaskStates: { t: { State: "pending" } } },
    failed,
  ];
  expect(stubs.map((stub) => found(stub).task.isReady)).toEqual([false, false, false, false]);
  expect(
    [found(), found(failed, {}, true), found({}, {}, false)].map(({ task }) => task.isReady),
  ).toEqual([true, true, false]);
});

test("a service uses its task's mapped port, and one without a host port gets a note", () => {
  const Services = [
    { Name: ["api-$", "{NOMAD_GROUP_NAME}"].join(""), PortLabel: "http" },
    { Name: "inner", PortLabel: "9090" },
  ];
  const { offers, notes } = found({}, { Services });
  expect(offers).toMatchObject(
    [8080, 80].map((servicePort) => ({
      service: "api-g",
      namespace: "shop",
      endpoint: { address: "10.0.0.9", port: 25_000, servicePort },
    })),
  );
  expect(notes).toEqual(["service inner of job api/periodic-1 is left out: it has no host port"]);
});

test("a healthy canary is not ready until Nomad promotes it", () => {
  const isReady = (Canary: boolean): boolean =>
    found({ DeploymentStatus: { Healthy: true, Canary } }, {}, true).task.isReady;
  expect([isReady(true), isReady(false)]).toEqual([false, true]);
});
