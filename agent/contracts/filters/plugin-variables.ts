// The environment variables with which Istio describes a workload to its proxy. Plug-ins get their
// values from the workload's attributes, and never from the agent's environment.

/** Each variable with its field of `node.metadata`. */
export const WORKLOAD_VARIABLES: ReadonlyMap<string, string> = new Map([
  ["HOSTNAME", "NODE_NAME"],
  ["INSTANCE_IP", "INSTANCE_IPS"],
  ["ISTIO_META_NODE_NAME", "NODE_NAME"],
  ["ISTIO_META_WORKLOAD_NAME", "WORKLOAD_NAME"],
  ["POD_NAME", "NAME"],
  ["POD_NAMESPACE", "NAMESPACE"],
  ["SERVICE_ACCOUNT", "SERVICE_ACCOUNT"],
]);

export const ONLY_WORKLOAD_VARIABLES = `the host provides only ${[...WORKLOAD_VARIABLES.keys()].join(", ")}`;
