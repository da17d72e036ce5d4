// The button that retries a dead job from one of its steps.

import { dangerDialog } from "../components/form.js";
import { button, userText } from "../components/widgets.js";
import { jobIdPath, request } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { plural } from "../lib/format.js";
import { isDeadLetterTopic } from "../lib/urls.js";
import { changeGrant } from "./actions.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Target } from "./actions.js" */
/** @import { Step } from "./saved.js" */

const LISTED_MAX = 10;

/** `steps` is the page that has `step`. @type {(job: Target, step: Step, steps: Step[], isNewest: boolean) => Child} */
export function retryFromButton(job, step, steps, isNewest) {
  const { topic, jobId, group } = job;
  if (jobId == null || isDeadLetterTopic(topic)) return undefined;

  const open = () => {
    const effect = describe(steps.slice(steps.indexOf(step)), isNewest);
    dangerDialog("Retry from a step", effect, "Discard and retry", async () => {
      await request("POST", jobIdPath(jobId, "retry"), { body: { group, from_step: step.name } });
      return undefined;
    });
  };
  return button("Retry from here…", open, changeGrant(job));
}

/** The broker goes back to a step's first save, but lists the steps by their last. @type {(repeated: Step[], isNewest: boolean) => Child} */
function describe(repeated, isNewest) {
  const more = repeated.length - LISTED_MAX;
  const rest = isNewest ? more > 0 && `${plural(more, "later step")}` : "all later steps";
  const names = repeated.slice(0, LISTED_MAX).map(({ name }) => h("li", {}, userText(name)));
  return [
    h("p", {}, "The job discards the values of these steps and runs them again, with their side effects:"),
    h("ul", { class: "repeated" }, names, rest && h("li", {}, `and ${rest}`)),
    h(
      "p",
      {},
      "If the first one was saved more than once, as a loop or a cursor is, all steps since its first save run again too. ",
      "Their children are canceled. Earlier steps and all signals are kept. This cannot be undone.",
    ),
  ];
}
