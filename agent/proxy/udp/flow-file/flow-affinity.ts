// Records the cluster and the endpoint of each outbound flow, so that the next process or thread
// continues the flow there (docs/design/upgrade.md#udp-flows).
//
// A record only selects among the current snapshot's choices, so a lost or wrong one grants nothing.
import { keyHash } from "#agent/resilience/consistent-hash.ts";
import { FileRecord, type FlowFileDeps } from "./file-record.ts";

type End = { readonly address: string; readonly port: number };

export class FlowAffinity extends FileRecord {
  readonly key: string;

  /** `identity` is the sender's. */
  constructor(deps: FlowFileDeps, identity: string, from: End, to: End) {
    const key = `${from.port} ${from.address} ${to.port} ${to.address} ${identity}`;
    super(deps, "endpoints", key);
    this.key = key;
  }

  get isSet(): boolean {
    return this.value !== undefined;
  }
  hasCluster(name: string): boolean {
    return this.value !== undefined && this.value[0] === keyHash(name);
  }
  hasEndpoint(id: string): boolean {
    return this.value !== undefined && this.value[1] === keyHash(id);
  }

  set(clusterName: string, endpointId: string): void {
    this.store([keyHash(clusterName), keyHash(endpointId)]);
  }
}
