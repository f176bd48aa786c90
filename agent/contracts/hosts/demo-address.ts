// The loopback range of the demo's rootless mode, in which five agents and a config server share one network namespace.

/** Whether `address` is in 127.77.0.0/16. Other machines cannot reach such an address. */
export const isDemoAddress = (address: string): boolean =>
  /^127\.77(\.(25[0-5]|2[0-4]\d|1\d\d|[1-9]?\d)){2}$/.test(address);

/** Makes an agent one host of the rootless demo. Any local user can connect to its ports, and so use any local workload's identity. */
export interface DemoHostConfig {
  /** The host's only address. Every listener of the agent binds it. */
  readonly address: string;
  readonly ports: readonly DemoPort[];
}

/** A TCP port that replaces one redirect rule. */
export type DemoPort =
  /** Plaintext traffic for the local application at `targetPort`. */
  | { readonly is: "inbound"; readonly port: number; readonly targetPort: number }
  /** Traffic for a service of the `default` namespace, sent with the identity of `workload`, or of the host if that is undefined. */
  | {
      readonly is: "outbound";
      readonly port: number;
      readonly workload: string | undefined;
      readonly service: string;
      readonly targetPort: number;
    };
