// Step 17: a Lua plug-in changes responses and replies by itself, without a restart of the app.
import { applyEverywhere } from "./canary.ts";
import { assertThat, type Step } from "./step.ts";

export const plugin: Step = {
  number: 17,
  claim: "a Lua plug-in changes responses, and replies to one user by itself",
  async run(context) {
    const visit = async (user: string): Promise<string> => {
      const response = await fetch(context.url, { headers: { "end-user": user } });
      await response.arrayBuffer();
      return `${response.status}, x-plugin: ${response.headers.get("x-plugin")}`;
    };
    await applyEverywhere(context, "plugin-maintenance.yaml");
    const [jason, mallory] = [await visit("jason"), await visit("mallory")];
    await context.demo.operator.delete("trafficextension", "maintenance");
    const outcome = `jason got ${jason}; mallory got ${mallory.slice(0, 3)}`;
    assertThat(jason === "200, x-plugin: maintenance" && mallory.startsWith("423"), () => outcome);
    return outcome;
  },
};
