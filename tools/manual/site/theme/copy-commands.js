// The copy button of a terminal transcript copies only its commands, because a shell would also run the pasted output.
// A prompt may name its machine, as in "a$ ".
for (const code of document.querySelectorAll("pre > code")) {
  const commands = [...code.textContent.matchAll(/^\w*\$ ((?:.*\\\n)*.*)/gm)].map((match) => match[1]);
  if (commands.length) code.dataset.copy = commands.join("\n");
}
