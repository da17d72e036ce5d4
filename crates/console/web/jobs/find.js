// The dialog that finds a job by the position that its publish returned, or by its key.

import { changeDialog, select } from "../components/form.js";
import { field } from "../components/widgets.js";
import { queryString } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { messageUrl, topicUrl } from "../lib/urls.js";

/** @type {(topic: string) => void} */
export function findDialog(topic) {
  const number = { type: "number", required: true, min: 0, max: 1e14 };
  const partition = h("input", { ...number, max: 1023, value: 0 });
  const offset = h("input", number);
  const sequence = h("input", { ...number, min: 1 });
  const key = h("input", { required: true, spellcheck: "false" });

  const kind = select({
    offset: "Offset, from HTTP",
    sequence: "Sequence, from a client or a command",
    key: "Key",
  });
  const fields = h("div", { class: "fields" });
  const showFields = () => {
    if (kind.value === "key") fields.replaceChildren(field("Key", key));
    else
      fields.replaceChildren(
        field("Partition", partition),
        kind.value === "offset" ? field("Offset", offset) : field("Sequence", sequence),
      );
  };
  kind.onchange = showFields;
  showFields();

  const hint = "The console names a message by its partition and sequence, which is its offset plus 1.";
  changeDialog(`Find a job in ${topic}`, [field("Find by", kind, hint), fields], "Find", () => {
    if (kind.value === "key") location.hash = topicUrl(topic, "messages") + queryString({ key: key.value });
    else
      location.hash = messageUrl(
        topic,
        partition.valueAsNumber,
        kind.value === "offset" ? offset.valueAsNumber + 1 : sequence.valueAsNumber,
      );
    return Promise.resolve(undefined);
  });
}
