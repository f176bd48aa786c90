// The requests of a canary upgrade.
import type { HostTrafficRequest, UpgradesRequest } from "#agent/api/session/upgrades.ts";
import type { ServerClient } from "#cli/client/server-client.ts";

export type UpgradeClient = ReturnType<typeof upgradeClient>;

export const upgradeClient = ({ v1: { upgrades } }: ServerClient) => ({
  upgrades: () => upgrades.$get(),
  orderUpgrades: (json: UpgradesRequest) => upgrades.$post({ json }),
  hostTraffic: (json: HostTrafficRequest) => upgrades.traffic.$post({ json }),
});
