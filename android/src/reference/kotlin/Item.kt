// Reads the public API from Kotlin's syntax tree. Explicit API mode ensures that the source spells out every type.

import org.jetbrains.kotlin.lexer.KtTokens
import org.jetbrains.kotlin.psi.KtCallableDeclaration
import org.jetbrains.kotlin.psi.KtClassOrObject
import org.jetbrains.kotlin.psi.KtDeclaration
import org.jetbrains.kotlin.psi.KtEnumEntry
import org.jetbrains.kotlin.psi.KtFunction
import org.jetbrains.kotlin.psi.KtNamedDeclaration
import org.jetbrains.kotlin.psi.KtParameter
import org.jetbrains.kotlin.psi.KtValVarKeywordOwner
import org.jetbrains.kotlin.psi.psiUtil.allChildren

private const val SIGNATURE_COLUMNS = 80

fun publicItems(declarations: List<KtDeclaration>, parent: Item? = null): List<Item> =
    declarations.filterIsInstance<KtNamedDeclaration>().filter { it.isListed }.map { Item(it, parent) }

/** An override is documented in its supertype. */
private val KtDeclaration.isListed: Boolean
    get() = listOf(KtTokens.PRIVATE_KEYWORD, KtTokens.INTERNAL_KEYWORD, KtTokens.OVERRIDE_KEYWORD).none(::hasModifier)

/** A public type, function, property or enum entry. */
class Item(private val declaration: KtNamedDeclaration, val parent: Item?) {
    private val type = declaration as? KtClassOrObject
    val name: String = declaration.name.orEmpty()
    val path: String = listOfNotNull(parent?.path, name).joinToString(".")
    val file: String = declaration.containingKtFile.name
    val doc: Doc = declaration.docComment?.let { Doc.parse(it.text) } ?: Doc(parent?.doc?.properties?.get(name) ?: "")
    val isEntry: Boolean = declaration is KtEnumEntry

    /** The properties and enum entries of a type are listed under its heading. */
    val hasHeading: Boolean = parent == null || !(isEntry || declaration is KtValVarKeywordOwner)

    val parameters: List<KtParameter> =
        (type?.primaryConstructor ?: declaration as? KtFunction)?.valueParameters.orEmpty()
    val members: List<Item> = publicItems(parameters.filter { it.hasValOrVar() } + type?.declarations.orEmpty(), this)

    fun withDescendants(): List<Item> = listOf(this) + members.flatMap { it.withDescendants() }

    fun signature(): String {
        if (isEntry) return name
        val head = declaration.allChildren
            .takeWhile { it != (declaration.nameIdentifier ?: (declaration as? KtFunction)?.valueParameterList) }
            .filter { it != declaration.docComment && it != type?.body }
            .joinToString("") { it.text }
        val start = clean(head + declaration.nameIdentifier?.text.orEmpty() + type?.typeParameterList?.text.orEmpty())
        val types = type?.superTypeListEntries?.mapNotNull { it.typeReference }
            ?: listOfNotNull((declaration as? KtCallableDeclaration)?.typeReference)
        val end = if (types.isEmpty()) {
            ""
        } else {
            types.joinToString(
                prefix = if (type ==
                    null
                ) {
                    ": "
                } else {
                    " : "
                },
            ) { it.text }
        }
        if (!isCallable()) return start + end

        val list = parameters.map { clean(it.text.removePrefix(it.docComment?.text.orEmpty())) }
        val line = list.joinToString(", ", "$start(", ")$end")
        return if (line.length <= SIGNATURE_COLUMNS) line else list.joinToString(",\n    ", "$start(\n    ", ",\n)$end")
    }

    private fun isCallable(): Boolean {
        val isClosed = listOf(KtTokens.SEALED_KEYWORD, KtTokens.ENUM_KEYWORD).any(declaration::hasModifier)
        return declaration is KtFunction || (type?.primaryConstructor?.isListed == true && !isClosed)
    }

    private fun clean(code: String) = code.replace(Regex("""\bpublic |@Volatile"""), "").trim()
}
