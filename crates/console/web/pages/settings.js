// A topic's settings, and the defaults of its future groups.

import { loadSchemas, settingsForm } from "../components/settings-form.js";
import { topicFrame } from "../components/topic-frame.js";
import { card, muted } from "../components/widgets.js";
import { topicPath } from "../lib/api.js";
import { live } from "../lib/live.js";
import { identity } from "../lib/session.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Topic } from "../lib/types.js" */
/** @import { Route } from "../lib/urls.js" */

/** @type {(route: Route) => Child} */
export function settingsPage({ signal, topic }) {
  const path = topicPath(topic);
  const content = live(
    signal,
    async (reader) => ({ about: /** @type {Topic} */ (await reader.get(path)), schemas: await loadSchemas(reader) }),
    ({ about: { settings, owner }, schemas }) => {
      const forbidden =
        !identity.admin && owner !== identity.name && "Only the topic's owner or an admin can change it.";
      return [
        card("Topic", settingsForm({ signal, path, settings, schema: schemas.topic, forbidden })),
        card(
          "Defaults for new groups",
          settingsForm({ signal, path, settings, schema: schemas.group, forbidden }),
          muted("An existing group has its settings on its own page."),
        ),
      ];
    },
    { once: true },
  );
  return topicFrame(topic, "Settings", content);
}
