// Fills the gaps in what TypeDoc shows and checks.
import { Application, Comment, Converter, LiteralType, ReflectionKind, UnionType } from 'typedoc';

/** @param {Application} app */
export function load(app) {
  app.converter.on(Converter.EVENT_CREATE_DECLARATION, listValues);
  app.converter.on(Converter.EVENT_RESOLVE_BEGIN, ({ project }) => describeTexts(project));
  app.on(Application.EVENT_VALIDATE_PROJECT, (project) => {
    for (const item of Object.values(project.reflections).filter(isOverlooked)) {
      if (!item.hasComment()) app.logger.warn(`${item.getFriendlyFullName()} does not have any documentation`);
    }
  });
}

/**
 * An entry of `TEXTS` is described by its English text.
 * @param {import('typedoc').ProjectReflection} project
 */
function describeTexts(project) {
  for (const entry of project.getChildByName(['@kindred/sdk/element', 'TEXTS']).type.declaration.children) {
    entry.comment = new Comment([{ kind: 'text', text: entry.defaultValue.slice(1, -1) }]);
    entry.defaultValue = undefined;
  }
}

/**
 * TypeDoc's own check skips an option that is declared inside a parameter's type.
 * @param {import('typedoc').Reflection} item
 */
function isOverlooked(item) {
  return item.kindOf(ReflectionKind.Property) && item.parent.parent?.kindOf(ReflectionKind.Parameter);
}

/**
 * Shows the strings of a type such as `Cause`, in place of the protobuf enum from which it is derived.
 * @param {import('typedoc').Context} context
 * @param {import('typedoc').DeclarationReflection} item
 */
function listValues(context, item) {
  if (!item.kindOf(ReflectionKind.TypeAlias)) return;
  const type = context.checker.getDeclaredTypeOfSymbol(context.getSymbolFromReflection(item));
  if (!type.isUnion() || !type.types.every((member) => member.isStringLiteral())) return;
  const values = type.types.map(({ value }) => value).sort();
  // TypeDoc assigns its own type after this event.
  context.converter.on(Converter.EVENT_RESOLVE_BEGIN, () => {
    item.type = new UnionType(values.map((value) => new LiteralType(value)));
  });
}
