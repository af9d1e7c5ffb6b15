# Stops with the name of a dependency that is too old. An unknown version passes.
function(pccl_require name found least)
  if(found AND found VERSION_LESS least)
    message(FATAL_ERROR "PCCL needs ${name} ${least} or newer, and this system has ${found}. "
                        "docs/start/install.md, \"Ubuntu 22.04 and other older systems\", gets newer ones without root")
  endif()
endfunction()
