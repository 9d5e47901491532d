// Takes the place of mdbook-mermaid's own script, which fails on the theme menu of mdBook 0.5.
mermaid.initialize({ startOnLoad: true, theme: "neutral" });
