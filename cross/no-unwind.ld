/* Adds to the linker's default layout. With LTO, the standard library brings unwind tables back for every function. */
SECTIONS { /DISCARD/ : { *(.eh_frame .gcc_except_table*) } } INSERT AFTER .text;
