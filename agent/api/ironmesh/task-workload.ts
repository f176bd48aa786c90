// Schema of ironmesh.dev TaskWorkload, which gives Mesos or Nomad tasks an identity. The server
// turns each selected task into a Workload on its host (registry/model/task-members.ts). See
// docs/tasks/schedulers.md.

import type * as z from "zod";
import {
  across,
  dnsLabel,
  fields,
  labels,
  list,
  nonEmpty,
  portProtocolName,
} from "#agent/api/schema/schema-parts.ts";
import { workloadApi } from "./workload.ts";
import { servicePortNumber, servicesWith } from "./workload-services.ts";

const marathonId = nonEmpty.regex(
  /^(?:\/[a-z0-9][a-z0-9.-]*)+$/,
  "must be an absolute Marathon id such as `/shop/api`",
);

const mesosTasks = fields({
  principal: nonEmpty
    .optional()
    .describe(
      "Principal of the framework. The master verifies it only where it authenticates frameworks.",
    ),
  frameworkId: nonEmpty.optional().describe("Id of the framework."),
  app: marathonId.optional().describe("Id of a Marathon app, such as `/shop/api`."),
  pod: marathonId
    .optional()
    .describe("Id of a Marathon pod. The containers of one instance count as one task."),
  name: nonEmpty
    .optional()
    .describe(
      "Name of the task, for other frameworks. It never selects a Marathon pod, or an app with a dot in its id. Without `app`, `pod` and `name`, every task of the framework is selected.",
    ),
}).check(
  across(({ principal, frameworkId, app, pod, name }, report) => {
    if ([app, pod, name].filter((given) => given !== undefined).length > 1)
      report("must have at most one of app, pod, name");
    if (principal === undefined && frameworkId === undefined)
      report("must have principal or frameworkId: every framework can choose any task name");
  }),
);

const nomadTasks = fields({
  namespace: nonEmpty.describe("Nomad's namespace of the job."),
  job: nonEmpty.describe("Id of the job. It covers the runs of a periodic or parameterized job."),
  group: nonEmpty.optional().describe("Name of the task group. Default: every group."),
});

const servicePort = fields({
  port: servicePortNumber,
  name: dnsLabel.optional().describe("Name of the port, as in a Workload."),
  protocol: portProtocolName.optional().describe("Protocol of the port, as in a Workload."),
  taskPort: nonEmpty
    .optional()
    .describe(
      "Name of the task's port. Mesos ports without a name are `port0`, `port1` and so on. Default: the task's first port.",
    ),
});

export const taskWorkloadSpec = fields({
  source: dnsLabel.describe("Name of the source, from the server's `--sources` file."),
  mesos: mesosTasks.optional().describe("Selects tasks of a Mesos source."),
  nomad: nomadTasks.optional().describe("Selects allocations of a Nomad source."),
  matchLabels: labels
    .optional()
    .describe("Narrows the selection to tasks with these labels (Marathon) or `meta` (Nomad)."),
  serviceAccount: dnsLabel.describe(
    "The identity of the selected tasks. A task gets it only on a host that is granted it (`meshctl host grant`).",
  ),
  workloadApi,
  services: servicesWith(servicePort, {})
    .optional()
    .describe("Services that the tasks back. Default: none, they only call others."),
  copyLabels: list(nonEmpty)
    .optional()
    .describe(
      "Labels of a task that subsets and policies can select, such as `version`. The author of the task chooses their values. `metadata.labels` override them. Default: none.",
    ),
}).check(
  across(({ mesos, nomad }, report) => {
    if ((mesos === undefined) === (nomad === undefined))
      report("must have exactly one of mesos, nomad");
  }),
);

export type TaskWorkloadSpec = z.infer<typeof taskWorkloadSpec>;

export const taskWorkloadSchema = {
  spec: taskWorkloadSpec,
  description:
    "Gives Mesos or Nomad tasks an identity. The server creates a Workload for each selected task on the host that runs it, if that host is granted the account. If several TaskWorkloads select a task, the oldest applies. See docs/tasks/schedulers.md.",
  example: "task-workload.yaml",
};
