/* Gathers the code that a server rarely runs. The kernel maps the pages around each one that a process touches, so this code would
   otherwise be resident too. The patterns match Rust's v0 symbols, in which each name follows its length. */
SECTIONS {
    .text.cold : {
        *(.text.*16bramble_commands* .text.*12bramble_core7migrate*)
        *(.text.*6backup8timeline* .text.*6backup2s3* .text.*6server7offline* .text.*4http7gateway* .text.*3net8resolver*)
        *(.text.*13prost_reflect* .text.*11prost_types* .text.*11serde_value* .text.*13granit_parser* .text.*13crypto_bigint*)
        *(.text.*10primeorder* .text.*4ureq* .text.*5gimli* .text.*5slice4sort* .text.*8rusqlite*)
        *sqlite3.o(.text .text.*)
    }
} INSERT AFTER .text;
