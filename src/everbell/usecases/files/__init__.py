"""Files of jobs: applying and exporting them."""
