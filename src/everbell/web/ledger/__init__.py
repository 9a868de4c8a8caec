"""The check that every slot is accounted for (``account``), and the report of a period."""
